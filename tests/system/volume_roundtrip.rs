//! A volume through ready-made initiators: it is listed, it opens, and a file system written to it reads back the same,
//! whatever process or disk has died in between.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use ballast_test_support::Rng;
use ballast_tests::cluster::{Cluster, Options, iqn};
use ballast_tests::disk;
use ballast_tests::initiator;
use ballast_tests::process::{self, WAIT_TIMEOUT};
use ballast_tests::runner::{Outcome, Test, TestResult};
use ballast_tests::{skip_if, tools};

const MIB: u64 = 1 << 20;

pub(crate) const TESTS: &[Test] = &[
    ("initiators_see_the_volume", initiators_see_the_volume),
    ("a_file_system_survives_every_death", a_file_system_survives_every_death),
    ("a_volume_outlives_a_disk", a_volume_outlives_a_disk),
];

fn lacking() -> Option<String> {
    let no_qemu =
        || tools::qemu_img().is_none().then(|| "no qemu-img that knows iSCSI (scripts/install-tools.sh)".to_owned());
    tools::missing(&["iscsi-ls", "mkfs.ext4"]).or_else(no_qemu)
}

fn initiators_see_the_volume() -> TestResult {
    skip_if!(lacking());
    let mut cluster = Cluster::start(Options::with_volumes(&[("one", "64Mi"), ("two", "96Mi")]))?;
    let listing = initiator::list(cluster.portal())?;
    for volume in ["one", "two"] {
        ensure!(listing.contains(&iqn(volume)), "iscsi-ls does not list {volume}:\n{listing}");
    }
    ensure!(initiator::capacity(&cluster.url("one"))? == 64 * MIB, "qemu-img sees another capacity of one");
    ensure!(initiator::capacity(&cluster.url("two"))? == 96 * MIB, "qemu-img sees another capacity of two");
    cluster.stop()?;
    Ok(Outcome::Passed)
}

/// An ext4 image of `size` bytes with seeded files in it.
fn file_system_image(directory: &Path, size: u64) -> Result<PathBuf> {
    let tree = directory.join("tree");
    let mut random = Rng::new(7);
    for folder in 0..4 {
        let folder = tree.join(format!("folder-{folder}"));
        fs::create_dir_all(&folder)?;
        for file in 0..8 {
            let length = random.below(2 * MIB) as usize;
            fs::write(folder.join(format!("file-{file}")), random.bytes(length))?;
        }
    }
    let image = directory.join("files.img");
    File::create(&image)?.set_len(size)?;
    let mkfs = tools::find("mkfs.ext4").unwrap_or_default();
    process::run(Command::new(mkfs).args(["-q", "-F", "-d"]).arg(&tree).arg(&image), WAIT_TIMEOUT)?;
    Ok(image)
}

fn a_file_system_survives_every_death() -> TestResult {
    skip_if!(lacking());
    let mut cluster = Cluster::start(Options::with_volumes(&[("files", "96Mi")]))?;
    let scratch = cluster.scratch().to_owned();
    let url = cluster.url("files");
    let image = file_system_image(&scratch, 96 * MIB)?;
    initiator::write_file(&image, &url)?;
    initiator::expect_same(&image, &url, &scratch)?;

    for pool in cluster.status()?.pool_names() {
        let pid = cluster.kill(&pool)?;
        initiator::expect_same(&image, &url, &scratch)?;
        cluster.wait_replaced(&pool, pid)?;
        initiator::expect_same(&image, &url, &scratch)?;
    }
    let pid = cluster.kill("target")?;
    cluster.wait_replaced("target", pid)?;
    initiator::expect_same(&image, &url, &scratch)?;

    cluster.kill_everything()?;
    cluster.up()?;
    initiator::expect_same(&image, &url, &scratch)?;
    cluster.stop()?;
    cluster.inspect_pools()?;
    Ok(Outcome::Passed)
}

/// A file as a disk of this machine. It goes with the last one who has it open.
struct Platter {
    device: PathBuf,
    _user: File,
}

impl Platter {
    fn of(file: &Path) -> Result<Self> {
        let device = disk::run("losetup", &["--find".as_ref(), "--show".as_ref(), file.as_ref()])?;
        let device = PathBuf::from(device.trim());
        let opened = File::open(&device);
        disk::run("losetup", &["--detach".as_ref(), device.as_ref()])?;
        Ok(Self { device, _user: opened? })
    }

    /// From now on nothing on it can be read or written.
    fn die(&self, file: &Path) -> Result<()> {
        File::options().write(true).open(file)?.set_len(0)?;
        disk::run("losetup", &["--set-capacity".as_ref(), self.device.as_ref()]).map(drop)
    }
}

/// A pool whose disk dies ends; its volumes go on from their other replicas.
fn a_volume_outlives_a_disk() -> TestResult {
    skip_if!(lacking().or_else(|| tools::missing(&["losetup"])));
    let mut cluster = Cluster::start(Options::with_volumes(&[("files", "32Mi")]))?;
    let (scratch, url) = (cluster.scratch().to_owned(), cluster.url("files"));
    let images = [1, 2].map(|seed| (seed, scratch.join(format!("{seed}.img"))));
    for (seed, image) in &images {
        fs::write(image, Rng::new(*seed).bytes(32 * MIB as usize))?;
    }
    let [(_, before), (_, after)] = &images;
    initiator::write_file(before, &url)?;
    cluster.stop()?;

    let (file, platter) = (cluster.data_dir().join("pools/pool-0/disk-0.img"), scratch.join("platter"));
    fs::rename(&file, &platter)?;
    let disk = match Platter::of(&platter) {
        Ok(disk) => disk,
        Err(error) => return Ok(Outcome::Skipped(format!("no loop devices: {error}"))),
    };
    std::os::unix::fs::symlink(&disk.device, &file)?;
    cluster.up()?;
    initiator::expect_same(before, &url, &scratch)?;

    disk.die(&platter)?;
    initiator::write_file(after, &url)?;
    initiator::expect_same(after, &url, &scratch)?;
    let is_told = || {
        let status = cluster.status().ok()?;
        let pool = status.pools.iter().find(|pool| pool.name == "pool-0")?;
        let is_degraded = status.volume("files").is_some_and(|volume| volume.state == "Degraded");
        (is_degraded && pool.state == "Offline").then_some(())
    };
    ensure!(process::wait_until(WAIT_TIMEOUT, || is_told().is_some()), "the status does not tell of it");
    cluster.stop()?;
    Ok(Outcome::Passed)
}
