//! Modules that behave, and modules that loop, recurse, grow, trap or lie, assembled here from their instructions.

mod assembler;
#[expect(dead_code, reason = "the seeds are never written anew")]
#[path = "../../../tests/fuzz/src/stable.rs"]
mod stable;

use assembler::{
    ADD, BR, BR_IF, CALL, DROP, END, LOAD, LOOP, STORE, Source, UNREACHABLE, get, grow, int, set, words,
};
use lineside_wire::Datatype;

use super::*;

const SETTINGS: &str = r#"
[wasm]
inputs = [{ name = "x", datatype = "INT32", shape = [-1] }]
outputs = [{ name = "y", datatype = "INT32", shape = [-1] }]
"#;

/// Where the allocator of a plain module puts the inputs, and where its data segment lies.
const INPUTS: i32 = 1024;
const DATA: i32 = 16;

/// A result with the one INT32 output `[7]`, which follows it.
const SEVEN: [u32; 15] = [0, 1, 8, 1, 1, 0, 0, 0, 0, 0, 0, 0, DATA as u32 + 56, 4, 7];

/// A module that runs `code` and then returns `data` as its result.
fn module(code: &[&[u8]], data: &[u32]) -> Source {
    Source {
        alloc: int(INPUTS),
        run: [code.concat(), int(DATA)].concat(),
        data: words(data),
        ..Source::default()
    }
}

fn endless() -> Vec<u8> {
    [LOOP, BR, END].concat()
}

fn open(source: &Source, limits: &str) -> Result<WasmModel, WasmError> {
    WasmModel::compile(&source.assemble(), &format!("{SETTINGS}{limits}"))
}

fn input(values: &[u32]) -> [Tensor; 1] {
    [Tensor::new("x", Datatype::Int32, vec![values.len() as u64], words(values).into()).unwrap()]
}

fn run(source: &Source, limits: &str) -> Result<Vec<u8>, RunError> {
    Ok(open(source, limits).unwrap().session().run(&input(&[1, 2, 3]), &[0])?[0].bytes.to_vec())
}

#[track_caller]
fn assert_fails(source: &Source, limits: &str, expected: &str) {
    let error = run(source, limits).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

#[track_caller]
fn assert_rejected(source: &Source, expected: &str) {
    let error = open(source, "").err().expect("it is rejected").message;
    assert!(error.contains(expected), "{error}");
}

#[test]
fn an_input_has_the_layout_of_an_output() {
    // Its result is the head `0, 1` in front of the input's own description.
    let echo =
        Source { run: [int(INPUTS - 4), get(1), STORE.into(), int(INPUTS - 8)].concat(), ..module(&[], &[]) };
    let mut session = open(&echo, "").unwrap().session();
    for values in [&[][..], &[5], &[1, 2, u32::MAX]] {
        let [sent] = input(values);
        assert_eq!(
            session.run(std::slice::from_ref(&sent), &[0]),
            Ok(vec![Tensor { name: "y".into(), ..sent }])
        );
    }
}

#[test]
fn every_call_gets_a_fresh_instance_whose_initializers_have_run() {
    let value = int(DATA + 56);
    let increment = [&value[..], &value, LOAD, &int(1), ADD, STORE].concat();
    let counter = Source {
        start: Some(increment.clone()),
        initialize: increment.clone(),
        ..module(&[&increment], &SEVEN)
    };
    let mut session = open(&counter, "").unwrap().session();
    for _ in 0..2 {
        assert_eq!(session.run(&input(&[]), &[0]).unwrap()[0].bytes, words(&[10]));
    }
}

#[test]
fn a_long_loop_runs_to_its_end_across_slices_of_fuel() {
    let count_down = [&int(200_000)[..], &set(1), LOOP, &get(1), &int(-1), ADD, &set(1), &get(1), BR_IF, END];
    assert_eq!(run(&module(&count_down, &SEVEN), ""), Ok(words(&[7])));
    assert_fails(&module(&count_down, &SEVEN), "fuel_max = 200000", "used up its 200000 units of fuel");
}

#[test]
fn an_endless_loop_runs_out_of_fuel_wherever_it_is() {
    let plain = || module(&[], &SEVEN);
    for source in [
        module(&[&endless()], &SEVEN),
        Source { alloc: [endless(), int(INPUTS)].concat(), ..plain() },
        Source { initialize: endless(), ..plain() },
    ] {
        assert_fails(&source, "fuel_max = 50000", "raise wasm.fuel_max");
    }
    assert_rejected(&Source { start: Some(endless()), ..plain() }, "start function needs more than 100000");
}

#[test]
fn a_stop_ends_a_run_and_a_reset_makes_the_session_usable() {
    let mut session = open(&module(&[&endless()], &SEVEN), "fuel_max = 100000000000").unwrap().session();
    let stopper = session.stopper();
    let running = std::thread::spawn(move || session.run(&input(&[]), &[0]));
    stopper.stop();
    assert_eq!(running.join().unwrap(), Err(RunError::Stopped));

    let mut session = open(&module(&[], &SEVEN), "").unwrap().session();
    session.stopper().stop();
    assert_eq!(session.run(&input(&[]), &[0]), Err(RunError::Stopped));
    session.stopper().reset();
    assert!(session.run(&input(&[]), &[0]).is_ok());
}

#[test]
fn recursion_and_traps_fail_the_call() {
    assert_fails(&module(&[&get(0), &get(1), CALL, DROP], &SEVEN), "", "call stack is exhausted");
    assert_fails(&module(&[UNREACHABLE], &SEVEN), "", "failed in lineside_run_v1: wasm `unreachable`");
    assert_fails(&module(&[&int(-4), LOAD, DROP], &SEVEN), "", "out of bounds memory access");
    assert_rejected(&Source { start: Some(UNREACHABLE.into()), ..module(&[], &SEVEN) }, "its instantiation");
}

#[test]
fn memory_grows_up_to_its_limit_and_no_further() {
    // 63 pages at once cost more than a slice of fuel.
    let limit = "memory_bytes_max = 4194304";
    assert_eq!(run(&module(&[&grow(63)], &SEVEN), limit), Ok(words(&[7])));
    assert_fails(&module(&[&grow(64)], &SEVEN), limit, "needs 4259840 bytes of memory and may have 4194304");
    assert_fails(&module(&[LOOP, &grow(1), BR, END], &SEVEN), limit, "raise wasm.memory_bytes_max");
    assert_rejected(&Source { pages: 1025, ..module(&[], &SEVEN) }, "raise wasm.memory_bytes_max");
    assert_rejected(&Source { table: 1 << 30, ..module(&[], &SEVEN) }, "a table of 1073741824 elements");

    let mut session = open(&module(&[], &SEVEN), "memory_bytes_max = 65536").unwrap().session();
    let error = session.run(&input(&vec![0; 1 << 14]), &[0]).unwrap_err();
    assert!(error.to_string().contains("the inputs take 65584 bytes"), "{error}");
}

#[test]
fn addresses_outside_the_memory_fail_the_call() {
    for address in [0, 65_536 - 59, 65_536, -1] {
        assert_fails(&Source { alloc: int(address), ..module(&[], &SEVEN) }, "", "lineside_alloc returned");
    }
    assert!(run(&Source { alloc: int(65_536 - 60), ..module(&[], &SEVEN) }, "").is_ok());
    for address in [65_536 - 7, -1] {
        assert_fails(&Source { run: int(address), ..module(&[], &SEVEN) }, "", "outside the module's memory");
    }
}

#[test]
fn every_word_of_a_result_is_checked() {
    for (index, word, expected) in [
        (1, 0, "it has 0 tensors"),
        (1, u32::MAX, "it has 4294967295 tensors"),
        (2, 11, "its datatype is 11, not the declared INT32 (8)"),
        (3, 0, "its shape is [], not the declared [-1]"),
        (3, 9, "its rank is 9"),
        (4, 2, "needs 8 bytes, but 4 were given"),
        (12, 65_533, "outside the module's memory"),
        (12, u32::MAX, "outside the module's memory"),
        (13, u32::MAX, "outside the module's memory"),
    ] {
        let mut result = SEVEN;
        result[index] = word;
        assert_fails(&module(&[], &result), "", expected);
    }
}

#[test]
fn outputs_beyond_the_limit_are_not_copied() {
    let mut result = SEVEN;
    (result[4], result[13]) = ((16 << 20) + 1, (64 << 20) + 4);
    let source = Source { pages: 1025, ..module(&[], &result) };
    assert!(matches!(run(&source, "memory_bytes_max = 100000000"), Err(RunError::TooLarge { .. })));
}

#[test]
fn a_module_s_error_is_passed_on_as_one_short_line() {
    let text = u32::from_le_bytes(*b"a\nb!");
    assert_fails(&module(&[], &[3, DATA as u32 + 12, 4, text]), "", "the module returned status 3: a b!");
    assert_fails(&module(&[], &[3, 65_535, 2]), "", "outside the module's memory");
    assert!(run(&module(&[], &[3, 0, 65_536]), "").unwrap_err().to_string().len() < 600);
}

#[test]
fn imports_missing_exports_and_other_files_are_rejected_by_name() {
    assert_rejected(&Source { import: Some(["env", "clock"]), ..module(&[], &SEVEN) }, "imports env.clock");
    assert_rejected(&Source { run_name: "run", ..module(&[], &SEVEN) }, "does not export `lineside_run_v1`");
    let large = vec![0; MODULE_BYTES_MAX as usize + 1];
    let truncated = &module(&[], &SEVEN).assemble()[..20];
    for (bytes, expected) in
        [(truncated, "is rejected"), (&b"(module)"[..], "binary format"), (&large[..], "than 8 MiB")]
    {
        let error = WasmModel::compile(bytes, SETTINGS).err().unwrap().message;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn wrong_settings_are_rejected_with_their_line() {
    for (right, wrong, line, expected) in [
        ("[wasm]", "[other]", None, "needs a model.toml with a [wasm] section"),
        ("[wasm]", "[wasm]\nfuel = 1", Some(3), "unknown field `fuel`"),
        ("[wasm]", "[wasm]\nfuel_max = 0", Some(3), "wasm.fuel_max must be from 1"),
        ("[wasm]", "[wasm]\nmemory_bytes_max = 64", Some(3), "wasm.memory_bytes_max must be from 65536"),
        ("\"INT32\"", "\"int\"", Some(3), "unknown datatype"),
        ("[-1]", "[-2]", Some(3), "the shape of \"x\""),
        ("[-1]", "[]", Some(3), "write [1] for a single value"),
        ("\"y\"", "\"\"", Some(4), "a name must have"),
        ("outputs = [", "outputs = [{ name = \"y\", datatype = \"BOOL\", shape = [1] },\n", Some(5), "twice"),
    ] {
        let error = WasmSettings::parse(&SETTINGS.replacen(right, wrong, 1)).err().expect(wrong);
        assert!(error.line == line && error.message.contains(expected), "{wrong}: {error:?}");
    }
}

#[test]
fn every_seed_and_its_neighbours_pass_the_fuzz_target() {
    stable::try_all("wasm_result", 20_000, |bytes| _ = fuzz_result(bytes));
    for (name, bytes) in stable::seeds("wasm_result") {
        assert_eq!(fuzz_result(&bytes), !name.starts_with("refused-"), "{name}");
    }
}
