//! Tensors in a module's memory. Pure: it sees the memory as bytes, and trusts none of them.
//!
//! ```text
//!   tensor    | datatype | rank | 8 dimensions | address | bytes |      little-endian u32 throughout
//!   inputs    | tensor | tensor | … | data | data | … |                 one allocation
//!   result    | 0 | count | tensor | tensor | … |    or    | status | address | bytes |  of an error text
//! ```

use lineside_node_repository::clipped;
use lineside_node_runtime::backend::RunError;
use lineside_wire::{
    AlignedBuffer, Datatype, Limits, RANK_MAX, Shape, Tensor, TensorSpec, display::one_line,
};

const WORD_BYTES: usize = 4;
const TENSOR_WORDS: usize = 12;
const TENSOR_BYTES: usize = TENSOR_WORDS * WORD_BYTES;
const _: () = assert!(TENSOR_WORDS == RANK_MAX + 4);

/// Of each input's data within the allocation: enough for every element type.
const DATA_ALIGN: usize = 16;

/// Longest error text of a module that is passed on: it goes into responses and logs.
const ERROR_BYTES_MAX: usize = 500;

/// The ABI's number of a datatype, which is also that of Triton's C API.
const fn code(datatype: Datatype) -> u32 {
    match datatype {
        Datatype::Bool => 1,
        Datatype::Uint8 => 2,
        Datatype::Uint16 => 3,
        Datatype::Uint32 => 4,
        Datatype::Uint64 => 5,
        Datatype::Int8 => 6,
        Datatype::Int16 => 7,
        Datatype::Int32 => 8,
        Datatype::Int64 => 9,
        Datatype::Fp16 => 10,
        Datatype::Fp32 => 11,
        Datatype::Fp64 => 12,
        Datatype::Bytes => 13,
        Datatype::Bf16 => 14,
    }
}

/// The inputs in their declared order, each with the offset of its data in one allocation.
pub(crate) struct InputLayout<'a> {
    inputs: Vec<(&'a Tensor, usize)>,
    bytes: u32,
}

impl<'a> InputLayout<'a> {
    pub(crate) fn new(specs: &[TensorSpec], given: &'a [Tensor], bytes_max: u64) -> Result<Self, RunError> {
        let mut inputs = Vec::with_capacity(specs.len());
        let mut end = specs.len() * TENSOR_BYTES;
        for TensorSpec { name, .. } in specs {
            let input = given.iter().find(|input| input.name == *name);
            let input = input.ok_or_else(|| RunError::Failed(format!("the input {name:?} is missing")))?;
            // An empty tensor can have any other dimension.
            if input.shape.dims().iter().any(|dim| u32::try_from(*dim).is_err()) {
                return Err(RunError::Failed(format!("the input {name:?} has a dimension of 2^32 or more")));
            }
            let offset = end.next_multiple_of(DATA_ALIGN);
            end = offset + input.bytes.len();
            inputs.push((input, offset));
        }
        let bytes = u32::try_from(end).ok().filter(|bytes| u64::from(*bytes) <= bytes_max).ok_or_else(|| {
            RunError::Failed(format!(
                "the inputs take {end} bytes and the module may have {bytes_max}: raise wasm.memory_bytes_max"
            ))
        })?;
        Ok(Self { inputs, bytes })
    }

    pub(crate) const fn bytes(&self) -> u32 {
        self.bytes
    }

    pub(crate) const fn count(&self) -> u32 {
        self.inputs.len() as u32
    }

    /// Writes the inputs to the address that the module's allocator returned.
    pub(crate) fn write(&self, memory: &mut [u8], address: u32) -> Result<(), RunError> {
        let (bytes, size) = (self.bytes, memory.len());
        let block = memory.get_mut(address as usize..).and_then(|rest| rest.get_mut(..bytes as usize));
        // 0 is how an allocator fails. Writing there would overwrite the module's own data.
        let block = block.filter(|_| address != 0).ok_or_else(|| {
            RunError::Failed(format!(
                "lineside_alloc returned the address {address} for {bytes} bytes, which is null or outside the \
                 module's memory of {size} bytes"
            ))
        })?;
        for (index, (input, offset)) in self.inputs.iter().enumerate() {
            // Every number fits: `new` checked the dimensions, and the block lies in a memory of at most 1 GiB.
            let dims = input.shape.dims();
            let padded = (0..RANK_MAX).map(|axis| dims.get(axis).map_or(0, |dim| *dim as u32));
            let data = [address + *offset as u32, input.bytes.len() as u32];
            let words = [code(input.datatype), dims.len() as u32].into_iter().chain(padded).chain(data);
            for (place, word) in
                block[index * TENSOR_BYTES..].as_chunks_mut::<WORD_BYTES>().0.iter_mut().zip(words)
            {
                *place = word.to_le_bytes();
            }
            block[*offset..][..input.bytes.len()].copy_from_slice(&input.bytes);
        }
        Ok(())
    }
}

/// Checks the whole result at `address` against the declared outputs, and copies those with the indices `wanted`.
pub(crate) fn read_result(
    memory: &[u8],
    address: u32,
    specs: &[TensorSpec],
    wanted: &[usize],
) -> Result<Vec<Tensor>, RunError> {
    let invalid = |reason: String| RunError::Failed(format!("the module's result is invalid: {reason}"));
    let address = address as usize;
    let [status, count] = words::<2>(memory, address).map_err(invalid)?;
    if status != 0 {
        let text = error_text(memory, address).map_err(invalid)?;
        return Err(RunError::Failed(format!("the module returned status {status}: {text}")));
    }
    if count as usize != specs.len() {
        return Err(invalid(format!("it has {count} tensors, and wasm.outputs declares {}", specs.len())));
    }
    let outputs = specs.iter().enumerate().map(|(index, spec)| {
        output(memory, address + 2 * WORD_BYTES + index * TENSOR_BYTES, spec)
            .map_err(|reason| invalid(format!("output {:?}: {reason}", spec.name)))
    });
    let outputs = outputs.collect::<Result<Vec<_>, _>>()?;
    // Before their contents are read: outputs may overlap, so together they can be far larger than the memory.
    let bytes = outputs.iter().map(|(_, data)| data.len() as u64).sum();
    let max = Limits::default().payload_bytes_max;
    if u64::from(max) < bytes {
        return Err(RunError::TooLarge { bytes, max });
    }
    for (spec, (shape, data)) in specs.iter().zip(&outputs) {
        shape
            .check(spec.datatype, data)
            .map_err(|error| invalid(format!("output {:?}: {error}", spec.name)))?;
    }
    let copy = |index: &usize| {
        let (spec, (shape, data)) = specs.get(*index).zip(outputs.get(*index))?;
        let bytes = AlignedBuffer::copy_of(data);
        Some(Tensor { name: spec.name.clone(), datatype: spec.datatype, shape: shape.clone(), bytes })
    };
    let copies: Option<Vec<Tensor>> = wanted.iter().map(copy).collect();
    copies.ok_or_else(|| RunError::Failed("an output was requested that is not declared".to_owned()))
}

/// The shape and the data of the tensor at `address`, whose type and shape are the declared ones.
fn output<'a>(memory: &'a [u8], address: usize, spec: &TensorSpec) -> Result<(Shape, &'a [u8]), String> {
    let [datatype, rank, dims @ .., data, bytes] = words::<TENSOR_WORDS>(memory, address)?;
    if datatype != code(spec.datatype) {
        let declared = spec.datatype;
        return Err(format!("its datatype is {datatype}, not the declared {declared} ({})", code(declared)));
    }
    let dims = dims.get(..rank as usize).ok_or_else(|| format!("its rank is {rank}, above {RANK_MAX}"))?;
    let fits = |(dim, declared): (&u32, &i64)| *declared < 0 || i64::from(*dim) == *declared;
    if dims.len() != spec.shape.len() || !dims.iter().zip(&spec.shape).all(fits) {
        return Err(format!("its shape is {dims:?}, not the declared {:?}", spec.shape));
    }
    let shape =
        Shape::new(dims.iter().copied().map(u64::from).collect()).map_err(|error| error.to_string())?;
    Ok((shape, slice(memory, data as usize, bytes as usize)?))
}

fn error_text(memory: &[u8], result: usize) -> Result<String, String> {
    let [_, address, bytes] = words::<3>(memory, result)?;
    let text = slice(memory, address as usize, bytes as usize)?;
    let text = String::from_utf8_lossy(&text[..text.len().min(ERROR_BYTES_MAX + 1)]);
    // A line break could forge a line of the log.
    Ok(clipped(&one_line(&text), ERROR_BYTES_MAX))
}

fn words<const N: usize>(memory: &[u8], address: usize) -> Result<[u32; N], String> {
    let (words, _) = slice(memory, address, N * WORD_BYTES)?.as_chunks::<WORD_BYTES>();
    Ok(std::array::from_fn(|index| u32::from_le_bytes(words[index])))
}

fn slice(memory: &[u8], address: usize, bytes: usize) -> Result<&[u8], String> {
    memory.get(address..).and_then(|rest| rest.get(..bytes)).ok_or_else(|| {
        format!(
            "{bytes} bytes at address {address} are outside the module's memory of {} bytes",
            memory.len()
        )
    })
}

/// The fuzz target: reads a memory with a result at address 0, of a FP32 [-1, 2], a BOOL [1] and a BYTES [-1]. Returns
/// whether it is valid.
///
/// # Panics
/// An invalid tensor is accepted, or an error repeats the memory without a limit.
#[must_use]
pub fn fuzz_result(memory: &[u8]) -> bool {
    let specs = [(Datatype::Fp32, vec![-1, 2]), (Datatype::Bool, vec![1]), (Datatype::Bytes, vec![-1])]
        .map(|(datatype, shape)| TensorSpec { name: datatype.to_string(), datatype, shape });
    let result = read_result(memory, 0, &specs, &[2, 0, 1]);
    match &result {
        Ok(tensors) => assert!(tensors.iter().all(|it| it.shape.check(it.datatype, &it.bytes).is_ok())),
        Err(error) => assert!(error.to_string().len() <= 4 * ERROR_BYTES_MAX, "{error}"),
    }
    result.is_ok()
}
