//! One instance of a module, for one call: its exports, and the limits on its memory and fuel.

use lineside_node_runtime::backend::RunError;
use wasmi::{
    Memory, Module, ResourceLimiter, Store, TrapCode, TypedFunc, TypedResumableCall, WasmParams, WasmResults,
    errors::LimiterError,
};

use crate::{StopFlag, module::CALL_DEPTH_MAX, settings::WasmSettings};

/// Fuel between two looks at the stop flag: well under a millisecond, and a pause costs less than a microsecond.
const FUEL_SLICE: u64 = 10_000;

/// Fuel of a start function, which cannot be paused and so cannot be stopped.
const START_FUEL_MAX: u64 = 100_000;

/// Compilers emit one table, with an element for each function whose address is taken.
const TABLES_MAX: usize = 4;
const TABLE_ELEMENTS_MAX: usize = 1 << 16;

const MEMORY: &str = "memory";
const ALLOC: &str = "lineside_alloc";
const RUN: &str = "lineside_run_v1";
/// Where linkers put the constructors of a module without `main`.
const INITIALIZE: &str = "_initialize";

pub(crate) struct Instance<'a> {
    sandbox: Sandbox<'a>,
    memory: Memory,
    initialize: Option<TypedFunc<(), ()>>,
    alloc: TypedFunc<u32, u32>,
    run: TypedFunc<(u32, u32), u32>,
}

impl<'a> Instance<'a> {
    /// Instantiates a module, which runs its start function.
    pub(crate) fn new(
        module: &Module,
        settings: &WasmSettings,
        stop: &'a StopFlag,
    ) -> Result<Self, RunError> {
        let limiter = Limiter { memory_bytes_max: settings.memory_bytes_max, rejection: None };
        let mut store = Store::new(module.engine(), limiter);
        store.limiter(|limiter| limiter);
        let mut sandbox =
            Sandbox { store, stop, fuel_max: settings.fuel_max, fuel_reserve: settings.fuel_max };
        let instance = sandbox.instantiate(module)?;
        let store = &sandbox.store;
        let memory = instance.get_memory(store, MEMORY).ok_or_else(|| missing(MEMORY, "a memory"))?;
        let alloc = instance.get_typed_func(store, ALLOC).map_err(|_| missing(ALLOC, "(i32) -> i32"))?;
        let run = instance.get_typed_func(store, RUN).map_err(|_| missing(RUN, "(i32, i32) -> i32"))?;
        let initialize =
            instance.get_export(store, INITIALIZE).map(|_| instance.get_typed_func(store, INITIALIZE));
        let initialize = initialize.transpose().map_err(|_| missing(INITIALIZE, "() -> ()"))?;
        Ok(Self { sandbox, memory, initialize, alloc, run })
    }

    /// Runs the module's constructors, if it has any.
    pub(crate) fn initialize(&mut self) -> Result<(), RunError> {
        self.initialize.as_ref().map_or(Ok(()), |initialize| self.sandbox.call(INITIALIZE, initialize, ()))
    }

    /// Calls the module's allocator, and returns an unchecked address.
    pub(crate) fn alloc(&mut self, bytes: u32) -> Result<u32, RunError> {
        self.sandbox.call(ALLOC, &self.alloc, bytes)
    }

    /// Calls the module's function, and returns the unchecked address of its result.
    pub(crate) fn run(&mut self, inputs: u32, count: u32) -> Result<u32, RunError> {
        self.sandbox.call(RUN, &self.run, (inputs, count))
    }

    pub(crate) fn memory(&mut self) -> &mut [u8] {
        self.memory.data_mut(&mut self.sandbox.store)
    }
}

fn missing(export: &str, kind: &str) -> RunError {
    RunError::Failed(format!(
        "the module does not export `{export}` as {kind}: see the ABI in docs/guides/webassembly.md"
    ))
}

/// A store, and the fuel that all functions of one call share.
struct Sandbox<'a> {
    store: Store<Limiter>,
    stop: &'a StopFlag,
    fuel_max: u64,
    /// Fuel that has not been given to the store yet.
    fuel_reserve: u64,
}

impl Sandbox<'_> {
    fn instantiate(&mut self, module: &Module) -> Result<wasmi::Instance, RunError> {
        let fuel = self.fuel_max.min(START_FUEL_MAX);
        self.refuel(fuel)?;
        wasmi::Instance::new(&mut self.store, module, &[]).map_err(|error| match error.as_trap_code() {
            Some(TrapCode::OutOfFuel) => RunError::Failed(format!(
                "the module's start function needs more than {fuel} units of fuel: move its work into an export \
                 named `{INITIALIZE}`"
            )),
            _ => self.failure("its instantiation", &error),
        })
    }

    /// Runs a function to its end, in slices of fuel.
    fn call<P: WasmParams, R: WasmResults>(
        &mut self,
        name: &str,
        function: &TypedFunc<P, R>,
        params: P,
    ) -> Result<R, RunError> {
        let mut state = function.call_resumable(&mut self.store, params);
        loop {
            match state.map_err(|error| self.failure(name, &error))? {
                TypedResumableCall::Finished(results) => return Ok(results),
                TypedResumableCall::OutOfFuel(paused) => {
                    self.refuel(paused.required_fuel())?;
                    state = paused.resume(&mut self.store);
                }
                // Only an import can cause it, and a module with one does not load.
                TypedResumableCall::HostTrap(trap) => return Err(self.failure(name, trap.host_error())),
            }
        }
    }

    /// Gives the store its next slice, or more where one block or bulk operation needs `required` at once.
    fn refuel(&mut self, required: u64) -> Result<(), RunError> {
        self.stop.check()?;
        let left = self.fuel_reserve + self.store.get_fuel().expect("fuel is enabled");
        if left < required {
            return Err(RunError::Failed(format!(
                "the module used up its {} units of fuel: look for an endless loop, or raise wasm.fuel_max",
                self.fuel_max
            )));
        }
        let slice = left.min(required.max(FUEL_SLICE));
        self.fuel_reserve = left - slice;
        self.store.set_fuel(slice).expect("fuel is enabled");
        Ok(())
    }

    fn failure(&self, place: &str, error: &wasmi::Error) -> RunError {
        let reason = match (&self.store.data().rejection, error.as_trap_code()) {
            (Some(rejection), _) => rejection.clone(),
            (None, Some(TrapCode::StackOverflow)) => {
                format!("its call stack is exhausted: recurse less than {CALL_DEPTH_MAX} levels deep")
            }
            (None, _) => error.to_string(),
        };
        RunError::Failed(format!("the module failed in {place}: {reason}"))
    }
}

/// Fails a call that outgrows a limit, and keeps the reason.
///
/// A `memory.grow` that returned -1 would end in a trap that explains nothing. `StoreLimits::trap_on_grow_failure` does not
/// fit either: it also traps when the growth only waits for the next slice of fuel.
struct Limiter {
    memory_bytes_max: u64,
    rejection: Option<String>,
}

impl Limiter {
    fn reject(&mut self, reason: String) -> Result<bool, LimiterError> {
        self.rejection = Some(reason);
        Err(LimiterError::ResourceLimiterDeniedAllocation)
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> Result<bool, LimiterError> {
        let max = self.memory_bytes_max;
        if desired as u64 <= max {
            return Ok(true);
        }
        self.reject(format!(
            "it needs {desired} bytes of memory and may have {max}: raise wasm.memory_bytes_max"
        ))
    }

    fn table_growing(&mut self, _: usize, desired: usize, _: Option<usize>) -> Result<bool, LimiterError> {
        if desired <= TABLE_ELEMENTS_MAX {
            return Ok(true);
        }
        self.reject(format!("it needs a table of {desired} elements and may have {TABLE_ELEMENTS_MAX}"))
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }

    fn memories(&self) -> usize {
        1
    }
}
