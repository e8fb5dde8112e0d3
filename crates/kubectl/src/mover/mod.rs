//! What `import` and `export` share: requests with retries, the pod that runs `ballast mover`, and its state.
//! Nothing here needs Ballast to be installed.
//!
//! A mover is a bare pod, not a Job. Its name admits one at a time, no controller starts a second writer
//! after a node is lost, and a quota or Pod Security refuses it in the response to the request.

pub(crate) mod cluster;
pub(crate) mod handover;
pub(crate) mod managers;
pub(crate) mod pod;
pub(crate) mod state;
pub(crate) mod users;
