//! Released paths of items that have moved. Each module here is re-exported by the module of the
//! same name.

pub(crate) mod claim {
    pub use crate::k8s::disk::DiskList;
}

pub(crate) mod quantity {
    pub use crate::size::short;
}
