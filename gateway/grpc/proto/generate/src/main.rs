//! Generates `open_inference.bin`, the server code and the test client from `open_inference.proto`, without `protoc`.
//!
//! The output is committed, so that building Lineside needs neither this tool nor its dependencies. A gateway test
//! fails if the output is stale.

use std::{error::Error, fs, path::Path};

use prost::Message as _;

const SOURCE: &str = "open_inference.proto";

/// Generates all `bytes` fields as `Bytes`, so that tensors are slices of their message.
const AS_BYTES: &str = ".";

/// The codec that checks a message's decoded size before decoding it.
const CODEC: &str = "crate::codec::MeasuredCodec";

fn main() -> Result<(), Box<dyn Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("the crate lies in proto")?;
    let grpc = proto.parent().ok_or("proto lies in the gRPC crate's folder")?;
    let descriptors = protox::compile([SOURCE], [proto])?;
    fs::write(proto.join("open_inference.bin"), descriptors.encode_to_vec())?;

    let server = grpc.join("src/generated");
    fs::create_dir_all(&server)?;
    tonic_prost_build::configure()
        .build_client(false)
        .bytes(AS_BYTES)
        .codec_path(CODEC)
        .out_dir(&server)
        .compile_fds(descriptors.clone())?;
    let source = fs::read(proto.join(SOURCE))?;
    fs::write(server.join("mod.rs"), index(fingerprint(&source)))?;

    let client = grpc.join("../tests/gateway/grpc/generated");
    fs::create_dir_all(&client)?;
    tonic_prost_build::configure()
        .build_server(false)
        .build_transport(false)
        .extern_path(".inference", "::lineside_gateway_grpc::messages")
        .out_dir(&client)
        .compile_fds(descriptors)?;
    Ok(())
}

/// Returns the `mod.rs` that declares the generated code and the fingerprint of its source.
fn index(fingerprint: u64) -> String {
    format!(
        "//! Made by `just grpc-code` out of `gateway/grpc/proto/{SOURCE}`: change that, and make it anew.\n\n\
         pub mod inference;\n\n\
         /// FNV-1a of the text that this was made of.\n\
         pub(crate) const SOURCE_FINGERPRINT: u64 = {fingerprint:#018x};\n"
    )
}

/// Computes the 64-bit FNV-1a hash, which detects changes without a dependency here or in the test.
fn fingerprint(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
