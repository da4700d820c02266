//! String tensors, whose elements may hold zero bytes: `ort` passes each string as a C string, which ends at the first.
//!
//! `unsafe` code, as in `decoder/kv_cache`: the four functions of ONNX Runtime that tell a string's length.

#![expect(unsafe_code, reason = "`ort` has no safe form of the functions that take texts with their lengths")]

use std::{ffi::c_char, ptr};

use ort::{
    AsPointer, Error,
    memory::Allocator,
    value::{DynTensor, DynValue, Shape, TensorElementType, ValueType},
};

/// A tensor of this shape with these elements, which are copied.
pub(super) fn tensor(shape: Shape, elements: &[&[u8]]) -> ort::Result<DynTensor> {
    let mut tensor = DynTensor::new(&Allocator::default(), TensorElementType::String, shape)?;
    for (at, element) in elements.iter().enumerate() {
        let mut room: *mut c_char = ptr::null_mut();
        // SAFETY: the tensor lives and is of texts; its functions check `at` themselves. They give back a status that is
        // ours.
        unsafe {
            let resize = ort::api().GetResizedStringTensorElementBuffer;
            Error::result_from_status(resize(tensor.ptr_mut(), at, element.len(), &raw mut room))?;
        }
        // SAFETY: the text was just made as long as the element, and nothing else has it before this function returns.
        unsafe { ptr::copy_nonoverlapping(element.as_ptr(), room.cast(), element.len()) };
    }
    Ok(tensor)
}

/// The texts of a tensor: all of them in one piece, and where each begins.
pub(super) struct Strings {
    joined: Vec<u8>,
    begins: Vec<usize>,
}

impl Strings {
    pub(super) fn of(value: &DynValue) -> ort::Result<Self> {
        let ValueType::Tensor { ty: TensorElementType::String, shape, .. } = value.dtype() else {
            return Err(Error::new(format!("{} is not a string tensor", value.dtype())));
        };
        let mut length = 0;
        // SAFETY: the value lives and is a tensor of texts, as was just checked.
        unsafe {
            let measure = ort::api().GetStringTensorDataLength;
            Error::result_from_status(measure(value.ptr(), &raw mut length))?;
        }
        let mut joined = vec![0_u8; length];
        let mut begins = vec![0_usize; shape.num_elements()];
        // SAFETY: both buffers are as long as is said beside them, and ONNX Runtime checks that they are long enough.
        unsafe {
            let read = ort::api().GetStringTensorContent;
            let text = joined.as_mut_ptr().cast();
            Error::result_from_status(read(value.ptr(), text, length, begins.as_mut_ptr(), begins.len()))?;
        }
        Ok(Self { joined, begins })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.begins.iter().skip(1).copied().chain([self.joined.len()]);
        self.begins.iter().zip(ends).map(|(begin, end)| &self.joined[*begin..end])
    }
}

#[cfg(test)]
mod tests {
    use toml::Table;

    #[test]
    fn the_lints_are_the_workspaces_but_for_unsafe_code() {
        let manifest = |text: &str| text.parse::<Table>().unwrap();
        let workspace = manifest(include_str!("../../../../Cargo.toml"));
        let mut expected = workspace["workspace"]["lints"].as_table().unwrap().clone();
        assert_eq!(expected["rust"]["unsafe_code"].as_str(), Some("forbid"));
        expected["rust"]["unsafe_code"] = "deny".into();
        for text in [include_str!("../../Cargo.toml"), include_str!("../../../../station/genicam/Cargo.toml")]
        {
            assert_eq!(manifest(text)["lints"].as_table(), Some(&expected));
        }
    }
}
