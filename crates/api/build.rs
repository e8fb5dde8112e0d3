//! Generates the gRPC code from `proto/*.proto`. protox compiles the files in Rust, so no `protoc` is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let data_path = ["proto/replica.proto", "proto/rebuild.proto", "proto/integrity.proto"];
    compile(&[data_path.as_slice(), &["proto/attachment.proto", "proto/snapshot.proto"]].concat(), false)?;
    // With default methods, a new RPC does not break existing implementations of a service's trait.
    // They would change the signatures of streaming RPCs, which this file does not have.
    compile(&["proto/control.proto"], true)
}

fn compile(files: &[&str], default_methods: bool) -> Result<(), Box<dyn std::error::Error>> {
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    // `bytes(".")`: payloads arrive as `Bytes` slices of the receive buffer, not as copies.
    tonic_prost_build::configure().bytes(".").generate_default_stubs(default_methods).compile_fds(descriptors)?;
    Ok(())
}
