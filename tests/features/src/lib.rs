//! An empty dev-dependency of every crate, whose manifest enables all features that the workspace uses.
//!
//! Cargo picks the features of a dependency from the selected packages alone, so `cargo test -p` would otherwise
//! build most dependencies a second time. Release builds have no dev-dependencies and are not affected.
//! `check.py` names the dependencies whose features still differ.
