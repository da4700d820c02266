//! The target of `lineside-mesh`. Its tests include this file.

/// Frames as they come off a stream, through the code that serves them.
pub fn serve(bytes: &[u8]) {
    lineside_mesh::fuzzing::serve(bytes);
}
