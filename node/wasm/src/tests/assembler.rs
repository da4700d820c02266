//! Writes small modules in WebAssembly's binary format, so that the tests need no compiler.

pub(super) const UNREACHABLE: &[u8] = &[0x00];
pub(super) const LOOP: &[u8] = &[0x03, 0x40];
pub(super) const END: &[u8] = &[0x0b];
/// Both go to the innermost loop.
pub(super) const BR: &[u8] = &[0x0c, 0];
pub(super) const BR_IF: &[u8] = &[0x0d, 0];
/// Calls `lineside_run_v1`.
pub(super) const CALL: &[u8] = &[0x10, 1];
pub(super) const DROP: &[u8] = &[0x1a];
/// All three are of `i32`.
pub(super) const LOAD: &[u8] = &[0x28, 2, 0];
pub(super) const STORE: &[u8] = &[0x36, 2, 0];
pub(super) const ADD: &[u8] = &[0x6a];

/// A module: the instructions of its functions, and what else the tests vary.
pub(super) struct Source {
    pub(super) alloc: Vec<u8>,
    pub(super) run: Vec<u8>,
    pub(super) run_name: &'static str,
    pub(super) initialize: Vec<u8>,
    pub(super) start: Option<Vec<u8>>,
    /// Lies at [`super::DATA`].
    pub(super) data: Vec<u8>,
    pub(super) pages: i32,
    pub(super) table: i32,
    /// Of a global, which leaves the functions their indices.
    pub(super) import: Option<[&'static str; 2]>,
}

impl Default for Source {
    fn default() -> Self {
        Self {
            alloc: Vec::new(),
            run: Vec::new(),
            run_name: "lineside_run_v1",
            initialize: Vec::new(),
            start: None,
            data: Vec::new(),
            pages: 1,
            table: 0,
            import: None,
        }
    }
}

impl Source {
    pub(super) fn assemble(&self) -> Vec<u8> {
        let section = |id: u8, entries: &[Vec<u8>]| {
            [vec![id], sized(&[leb128(entries.len() as i32), entries.concat()].concat())].concat()
        };
        let export = |name: &str, kind: u8, index: u8| [sized(name.as_bytes()), vec![kind, index]].concat();
        let import = |[module, name]: [&str; 2]| {
            [sized(module.as_bytes()), sized(name.as_bytes()), vec![3, 0x7f, 0]].concat()
        };
        let body = |code: &[u8]| sized(&[&[0][..], code, END].concat());
        let exports = [
            export("memory", 2, 0),
            export("lineside_alloc", 0, 0),
            export(self.run_name, 0, 1),
            export("_initialize", 0, 2),
        ];
        let start = self.start.as_deref().unwrap_or_default();
        [
            b"\0asm\x01\0\0\0".to_vec(),
            section(1, &[vec![0x60, 1, 0x7f, 1, 0x7f], vec![0x60, 2, 0x7f, 0x7f, 1, 0x7f], vec![0x60, 0, 0]]),
            section(2, self.import.map(import).as_slice()),
            section(3, &[vec![0], vec![1], vec![2], vec![2]]),
            section(4, &[[vec![0x70, 0], leb128(self.table)].concat()]),
            section(5, &[[vec![0], leb128(self.pages)].concat()]),
            section(7, &exports),
            if self.start.is_some() { vec![8, 1, 3] } else { Vec::new() },
            section(10, &[body(&self.alloc), body(&self.run), body(&self.initialize), body(start)]),
            section(11, &[[vec![0], int(super::DATA), END.to_vec(), sized(&self.data)].concat()]),
        ]
        .concat()
    }
}

pub(super) fn int(value: i32) -> Vec<u8> {
    [vec![0x41], leb128(value)].concat()
}

pub(super) fn get(local: u8) -> Vec<u8> {
    vec![0x20, local]
}

pub(super) fn set(local: u8) -> Vec<u8> {
    vec![0x21, local]
}

pub(super) fn grow(pages: i32) -> Vec<u8> {
    [int(pages), vec![0x40, 0], DROP.to_vec()].concat()
}

pub(super) fn words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [leb128(bytes.len() as i32), bytes.to_vec()].concat()
}

/// Always five bytes, which for a number that is not negative are both its signed and its unsigned form.
fn leb128(value: i32) -> Vec<u8> {
    (0..5).map(|index| ((value >> (7 * index)) as u8 & 0x7f) | if index < 4 { 0x80 } else { 0 }).collect()
}
