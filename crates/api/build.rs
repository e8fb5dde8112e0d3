//! Generates the gRPC code from `proto/*.proto`. protox compiles the files in Rust, so no `protoc` is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = ["proto/replica.proto", "proto/rebuild.proto", "proto/control.proto", "proto/attachment.proto"];
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    // `bytes(".")`: payloads arrive as `Bytes` slices of the receive buffer, not as copies.
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
