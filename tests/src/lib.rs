//! The system test harness: runs the real `ballast` binary with real initiators, and injects crashes.
//!
//! * [`cluster`] - runs `ballast up` in a temporary directory, and kills its processes by name
//! * [`targets`] - the roles of a target and its standby, and handovers
//! * [`standby`] - runs shippers and followers, and reads the instant of a standby volume
//! * [`lan`] - standalone pools and a target in network namespaces, with faulty links and slow disks
//! * [`load`] - a workload that verifies the contents of every sector (`tools/checkload.c`)
//! * [`mod@bench`] - the benchmark workload (`tools/iobench.c`)
//! * [`cost`] - counts the task polls, allocations and copies of an I/O
//! * [`initiator`] - wrappers for qemu-img and libiscsi's tools
//! * [`injection`] - kills and freezes processes in a seeded random order
//! * [`disk`] and [`mounted`] - a volume as a block device and as a file system, without the kernel's initiator
//! * [`mariadb`] - a private database server, and a writer that tracks committed rows
//! * [`conformance`] - libiscsi's conformance tests, suite by suite
//! * [`data_digest`] - a relay that adds data digests for initiators that do not support them
//! * [`uml`] - a Linux guest with the kernel's initiator, in a private network namespace
//! * [`tgt`] - a reference target for validating the test tools
//! * [`scratch`] - per-test directories and namespace names
//! * [`runner`] - runs the tests of one file with libtest-mimic, with skipping and a timeout
//!
//! All names and addresses are unique, so that runs can execute concurrently. Processes are killed only by PID. A
//! test's resources are cleaned up however it ends.

pub mod bench;
pub mod cluster;
pub mod conformance;
pub mod cost;
pub mod data_digest;
pub mod disk;
pub mod initiator;
pub mod injection;
pub mod lan;
pub mod load;
pub mod mariadb;
pub mod mounted;
pub mod process;
pub mod runner;
pub mod scratch;
pub mod standby;
pub mod status;
pub mod targets;
pub mod tgt;
pub mod tools;
pub mod uml;

/// The released name.
pub use injection as strike;
