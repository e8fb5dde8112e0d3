//! Generates the gRPC code from `proto/*.proto`. protox compiles the files in Rust, so no `protoc` is needed.
//!
//! A new field, enum value or required method would break Rust code that uses the generated types. So the build
//! fails if an item of `proto/frozen.txt` has changed, and every other type is `#[non_exhaustive]`.
//! `docs/internals/compatibility.md` says how to extend a frozen message.

#[path = "build/frozen.rs"]
mod frozen;

use std::error::Error;

use self::frozen::Frozen;

const FROZEN: &str = "proto/frozen.txt";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let frozen = Frozen::parse(&std::fs::read_to_string(FROZEN)?);
    let data_path = ["proto/replica.proto", "proto/rebuild.proto", "proto/integrity.proto", "proto/copies.proto"];
    let others = ["proto/succession.proto", "proto/attachment.proto", "proto/snapshot.proto"];
    compile(&[data_path.as_slice(), &others].concat(), false, &frozen)?;
    // With default methods, a new RPC does not break existing implementations of a service's trait.
    // They would change the signatures of streaming RPCs, which this file does not have.
    compile(&["proto/control.proto"], true, &frozen)
}

fn compile(files: &[&str], default_methods: bool, frozen: &Frozen) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(files, ["proto"])?;
    // `bytes(".")`: payloads arrive as `Bytes` slices of the receive buffer, not as copies.
    let mut builder = tonic_prost_build::configure().bytes(".").generate_default_stubs(default_methods);
    for name in frozen.extensible_types(&descriptors, default_methods)? {
        builder = builder.type_attribute(name, "#[non_exhaustive]");
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}
