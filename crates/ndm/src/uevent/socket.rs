//! The netlink socket (netlink(7), NETLINK_KOBJECT_UEVENT).

use std::io;
use std::os::unix::net::UnixDatagram as StdDatagram;

use rustix::io::Errno;
use rustix::net::netlink::{KOBJECT_UEVENT, SocketAddrNetlink};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::net::UnixDatagram;

use super::is_block;

/// Multicast group 1 carries the kernel's events. udev rebroadcasts them to group 2 after updating its database, which
/// is the right time to scan.
const GROUPS: u32 = 1 | 2;
/// Kernel events have at most 2 KiB of properties, and udev adds more. Truncation is harmless, because only `SUBSYSTEM`
/// is used and it is near the start.
const BUFFER_SIZE: usize = 16 * 1024;

/// A notification from the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// A block device was added, removed or changed.
    Block,
    /// The receive buffer overflowed, and events were lost.
    Lost,
}

/// A netlink socket that receives uevents.
#[derive(Debug)]
pub struct Socket {
    /// tokio has no netlink socket type. `UnixDatagram` works because only epoll and recv(2) are used, which are the
    /// same for every address family.
    socket: UnixDatagram,
    buffer: Vec<u8>,
}

impl Socket {
    /// Opens the socket. Must be called within a tokio runtime.
    pub fn open() -> io::Result<Self> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let fd = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(KOBJECT_UEVENT))?;
        bind(&fd, &SocketAddrNetlink::new(0, GROUPS))?;
        Ok(Self { socket: UnixDatagram::from_std(StdDatagram::from(fd))?, buffer: vec![0; BUFFER_SIZE] })
    }

    /// Waits for the next block device event or overflow. It is cancel safe.
    pub async fn next(&mut self) -> io::Result<Heard> {
        loop {
            match self.socket.recv(&mut self.buffer).await {
                Ok(len) if is_block(&self.buffer[..len]) => return Ok(Heard::Block),
                Ok(_) => {}
                Err(error) => match Errno::from_io_error(&error) {
                    Some(Errno::NOBUFS) => return Ok(Heard::Lost),
                    Some(Errno::INTR) => {}
                    _ => return Err(error),
                },
            }
        }
    }
}
