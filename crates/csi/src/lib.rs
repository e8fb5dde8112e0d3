//! Volumes for Kubernetes.
//!
//! [`controller`] and [`node`] are the CSI driver `cstor.csi.openebs.io`. [`provisioner`] serves
//! `openebs.io/provisioner-iscsi` classes, which get in-tree iSCSI volumes.

mod attachment;
pub mod calls;
mod capability;
mod content;
pub mod controller;
mod freeze;
pub mod identity;
mod new_volume;
pub mod node;
mod oversize;
pub mod provisioner;

#[allow(missing_docs, unreachable_pub, clippy::all)]
mod proto {
    tonic::include_proto!("csi.v1");

    pub mod registration {
        tonic::include_proto!("pluginregistration");
    }
}
