//! Shows a pool's [`Disks`] as the files `disk-N.img` of a FUSE file system, without the page cache.

use std::ffi::OsStr;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request,
    WriteFlags,
};

use super::disks::Disks;

const TTL: Duration = Duration::from_secs(3600);
const FIRST_INODE: u64 = 2;

pub(crate) struct PoolDirectory {
    pub(crate) disks: Disks,
    pub(crate) count: u64,
    pub(crate) disk_bytes: u64,
}

pub(crate) fn file_name(disk: u64) -> String {
    format!("disk-{disk}.img")
}

fn disk_of(ino: INodeNo) -> usize {
    (ino.0 - FIRST_INODE) as usize
}

impl PoolDirectory {
    fn attributes(&self, ino: INodeNo) -> FileAttr {
        FileAttr {
            ino,
            size: self.disk_bytes,
            blocks: self.disk_bytes / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if ino == INodeNo::ROOT { FileType::Directory } else { FileType::RegularFile },
            perm: 0o700,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: 4096,
        }
    }
}

impl Filesystem for PoolDirectory {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match (0..self.count).find(|disk| *name == *file_name(*disk)) {
            Some(disk) => reply.entry(&TTL, &self.attributes(INodeNo(FIRST_INODE + disk)), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.attributes(ino));
    }

    fn readdir(&self, _: &Request, _: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        for disk in offset..self.count {
            if reply.add(INodeNo(FIRST_INODE + disk), disk + 1, FileType::RegularFile, file_name(disk)) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(1 << 30, 1 << 30, 1 << 30, 0, 0, 4096, 255, 4096);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let media = self.disks.media();
        if media.is_off {
            reply.error(Errno::EIO)
        } else {
            reply.opened(FileHandle(media.boot), FopenFlags::FOPEN_DIRECT_IO)
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        file: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (media, len) = (self.disks.media(), self.disk_bytes.saturating_sub(offset).min(size.into()));
        match media.read(disk_of(ino), offset, len as usize) {
            Some(data) if file.0 == media.boot => reply.data(&data),
            _ => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        file: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut media = self.disks.media();
        if file.0 != media.boot {
            return reply.error(Errno::EIO);
        }
        media.write(disk_of(ino), offset, data);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, _: &Request, ino: INodeNo, file: FileHandle, _: bool, reply: ReplyEmpty) {
        let (disks, delay) = (self.disks.clone(), self.disks.media().flush_delay);
        // On its own thread, so that reads continue. The kernel allows one flush of a file at a time.
        std::thread::spawn(move || {
            std::thread::sleep(delay);
            let mut media = disks.media();
            if file.0 != media.boot {
                return reply.error(Errno::EIO);
            }
            media.flush(disk_of(ino));
            reply.ok();
        });
    }
}
