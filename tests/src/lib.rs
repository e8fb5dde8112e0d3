//! The outer test harness: runs the real `ballast` binary, real initiators and `kill -9`.
//!
//! * [`cluster`] - `ballast up` in a directory of its own, its processes by name, and how to kill them
//! * [`lan`] - standalone pools and a target in network namespaces, with faulty links and slow disks
//! * [`load`] - the checked load (`tools/checkload.c`) that knows what every sector must hold
//! * [`mod@bench`] - the measuring load (`tools/iobench.c`)
//! * [`cost`] - counts the task polls, allocations and copies of an I/O
//! * [`initiator`] - qemu-img, iscsi-ls and the like
//! * [`strike`] - kills what can die, in an order that a seed decides
//! * [`disk`] and [`mounted`] - a volume as a block device and as a mounted file system, without the kernel's initiator
//! * [`mariadb`] - a database server of the test's own, and a writer that knows what was committed
//! * [`conformance`] - libiscsi's conformance tests, suite by suite
//! * [`data_digest`] - a relay that gives the target data digests when the initiator knows none
//! * [`uml`] - a Linux guest with the kernel's own initiator, in a network namespace of its own
//! * [`tgt`] - a foreign target, on which the tools themselves are proven
//! * [`scratch`] - directories and names of a test's own
//! * [`runner`] - runs the tests of one file with libtest-mimic, with skipping and a timeout
//!
//! Rules: everything has unique names and addresses, so that any number of runs go side by side; every process is ended
//! by its pid; what a test made is gone when it ends, however it ends.

pub mod bench;
pub mod cluster;
pub mod conformance;
pub mod cost;
pub mod data_digest;
pub mod disk;
pub mod initiator;
pub mod lan;
pub mod load;
pub mod mariadb;
pub mod mounted;
pub mod process;
pub mod runner;
pub mod scratch;
pub mod status;
pub mod strike;
pub mod tgt;
pub mod tools;
pub mod uml;
