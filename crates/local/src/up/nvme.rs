//! The NVMe/TCP settings of a local cluster.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;

use ballast_api::Frontend;

use super::check_free;
use crate::supervisor::{STANDBY, TARGET, TargetOptions};

/// By default NVMe/TCP is off, and takes no port.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NvmeOptions {
    /// Listen addresses of the first target.
    pub portals: Vec<SocketAddr>,
    /// Listen address of the standby.
    pub standby: Option<SocketAddr>,
    /// The protocol of the volumes that this start creates.
    pub new_volumes: Frontend,
}

/// The NVMe/TCP settings cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NvmeError {
    /// Another setting needs NVMe/TCP.
    #[error("NVMe/TCP is off; add --nvme-portal 127.0.0.1:4420")]
    NoPortal,
    /// Either target may serve a volume, and NVMe has no redirects.
    #[error("with --nvme-portal, a standby needs both --standby and --nvme-standby, each with its own address")]
    Standby,
    /// The port is 0, or that of another portal.
    #[error("the NVMe/TCP portal {0} needs a fixed port of its own, for example 4420")]
    Port(SocketAddr),
    /// A portal cannot be bound.
    #[error("the target cannot listen for NVMe/TCP on {0}: {1}; choose another address")]
    Listen(SocketAddr, io::Error),
}

impl NvmeOptions {
    /// Like [`check_portals`](super::check_portals), for NVMe/TCP.
    pub async fn check(&self, target: &TargetOptions) -> Result<(), NvmeError> {
        if self.portals.is_empty() {
            let is_needed = self.standby.is_some() || self.new_volumes == Frontend::Nvme;
            return if is_needed { Err(NvmeError::NoPortal) } else { Ok(()) };
        }
        if self.standby.is_some() != target.standby.is_some() {
            return Err(NvmeError::Standby);
        }
        let mut taken: Vec<SocketAddr> = target.portals.iter().copied().chain(target.standby).collect();
        for portal in self.all_portals() {
            if portal.port() == 0 || taken.contains(&portal) {
                return Err(NvmeError::Port(portal));
            }
            taken.push(portal);
        }
        for portals in [self.portals.as_slice(), self.standby.as_slice()] {
            check_free(portals).await.map_err(|(portal, error)| NvmeError::Listen(portal, error))?;
        }
        Ok(())
    }

    /// A host connects to each of these.
    pub fn all_portals(&self) -> Vec<SocketAddr> {
        self.portals.iter().copied().chain(self.standby).collect()
    }

    pub(super) fn child_args(&self, child: &str) -> Vec<OsString> {
        let (own, peers) = match child {
            TARGET => (self.portals.as_slice(), self.standby.as_slice()),
            STANDBY => (self.standby.as_slice(), self.portals.as_slice()),
            _ => return Vec::new(),
        };
        let own = own.iter().map(|portal| format!("--nvme-portal={portal}"));
        own.chain(peers.iter().map(|portal| format!("--nvme-peer={portal}"))).map(OsString::from).collect()
    }
}
