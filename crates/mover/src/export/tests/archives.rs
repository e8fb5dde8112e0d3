//! The archive's format, and the extraction of archives that no export writes.

use bytes::Bytes;
use proptest::collection::vec;

use super::*;
use crate::export::member::{Kind, Member};
use crate::tree::attributes::Attributes;

/// Extracts the root and `members`, and calls `before_end` when only the end marker is unread.
fn extract(root: &Path, members: Vec<(&str, Kind)>, before_end: impl Fn()) -> Result<(), Error> {
    let mut headers = [("", Kind::Directory)].into_iter().chain(members).map(|(name, kind)| {
        Member { name: name.into(), kind, attributes: Attributes { mode: 0o755, ..Attributes::default() } }.encode()
    });
    let mut end = Some(vec![0; 1024]);
    let next = async || Ok(headers.next().or_else(|| end.take().inspect(|_| before_end())).map(Bytes::from));
    extract::extract(root, next).now_or_never().unwrap().map(drop)
}

fn empty_file() -> Kind {
    Kind::File { len: 0, extents: Vec::new() }
}

/// Deferring them takes memory and a search for each.
#[test]
fn symbolic_links_and_finished_directories_are_not_deferred() {
    let root = tempfile::tempdir().unwrap();
    let members = vec![("a", Kind::Directory), ("a/link", Kind::Symlink("../b".into())), ("b", empty_file())];
    let check = || {
        assert_eq!(fs::read_link(root.path().join("a/link")).unwrap(), Path::new("../b"));
        assert_eq!(root.path().join("a").metadata().unwrap().mtime(), 0);
    };
    extract(root.path(), members, check).unwrap();
}

#[test]
fn members_outside_the_volume_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (root, outside) = (directory.path().join("root"), directory.path().join("outside"));
    fs::create_dir(&root).unwrap();
    fs::write(&outside, "kept").unwrap();
    let up = || Kind::Symlink("..".into());
    for members in [
        vec![("../new", empty_file())],
        vec![(directory.path().join("new").to_str().unwrap(), empty_file())],
        vec![(".ballast-nfs", Kind::Directory)],
        vec![("up", up()), ("up/new", empty_file())],
        vec![("lost+found", up()), ("lost+found", Kind::Directory), ("lost+found/new", empty_file())],
        vec![("lost+found", Kind::Directory), ("lost+found", up()), ("lost+found/new", empty_file())],
        vec![("link", Kind::Symlink("../outside".into())), ("link", empty_file())],
        vec![("link", Kind::Link("../outside".into()))],
        vec![("up", up()), ("link", Kind::Link("up/outside".into()))],
    ] {
        let case = format!("{members:?}");
        assert!(extract(&root, members, || {}).is_err(), "{case}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2, "{case}");
        assert!(outside.metadata().is_ok_and(|found| found.len() == 4 && found.nlink() == 1), "{case}");
    }
}

#[test]
fn any_member_is_read_as_it_was_written() {
    let mut runner = TestRunner::new(Config { cases: 2000, rng_seed: RngSeed::Fixed(52), ..Config::default() });
    let times = (any::<i64>(), 0..64, 0..1_000_000_000u32);
    let attribute = (vec(1..=255u8, 1..40), vec(any::<u8>(), 0..120));
    let inputs = (vec(b'0'..=255, 1..200), (0..u32::MAX, 0..1u32 << 22), times, attribute, 1..1u64 << 35);
    let result = runner.run(&inputs, |(name, owner, (seconds, shift, nanoseconds), (key, value), len)| {
        let extended = [([b"user.", key.as_slice()].concat(), value)].into();
        let modified = (seconds >> shift, nanoseconds);
        let attributes = Attributes { owner, mode: 0o4751, modified, accessed: None, extended };
        let kind = match len % 3 {
            0 => Kind::File { len: 4 * len, extents: vec![0..len, 2 * len..3 * len] },
            1 => Kind::Link(name.clone()),
            _ => Kind::Symlink(name.clone()),
        };
        let member = Member { name, kind, attributes };
        let mut bytes = Some(Bytes::from(member.encode()));
        let read = pax::Reader::new(async || Ok(bytes.take())).next_member().now_or_never().unwrap();
        assert_eq!(read.unwrap(), Some(member));
        Ok(())
    });
    result.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn gnu_tar_extracts_the_same_tree() {
    let rig = Rig::new().await;
    rig.create_tree();
    let chunks: Vec<_> = archive::create(&rig.path("old")).try_collect().await.unwrap();
    fs::write(rig.path("archive"), chunks.concat()).unwrap();
    fs::create_dir(rig.path("gnu")).unwrap();
    let arguments = ["-xpf", "../archive", "--xattrs", "--warning=no-timestamp"];
    let tar = std::process::Command::new("tar").args(arguments).current_dir(rig.path("gnu")).output().unwrap();
    assert!(tar.status.success() && tar.stderr.is_empty(), "{tar:?}");
    let digests = |name| survey::survey(&rig.path(name), &quiet()).unwrap().digests();
    assert_eq!(digests("gnu"), digests("old"));
}
