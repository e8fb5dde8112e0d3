//! Runs the Linux kernel's iSCSI initiator in User-Mode Linux, without touching the host's kernel.
//!
//! Debian's `user-mode-linux` is a real kernel that runs as a process, with `iscsi_tcp`, sd, ext4 and xfs. The guest
//! mounts the host's file system read-only, with tmpfs over the writable paths, so it can use all the host's tools. It
//! connects through two tap devices in a private network namespace, in which the target also runs.
//!
//! Guest processes are host processes that the guest kernel traces. If only that kernel is killed, they keep running as
//! root and the host executes their system calls: the guest's `poweroff` would power off the host. Each guest therefore
//! runs in a PID namespace whose init process is not the kernel, and the namespace is killed as a whole.
//!
//! ```text
//!   namespace ballast-test-PID       guest
//!   target 10.99.0.1:3260 <- tap0 <-> vec0 10.99.0.2: open-iscsi, sd, dm-multipath, ext4/xfs, fio
//!          10.99.1.1:3260 <- tap1 <-> vec1 10.99.1.2
//! ```

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::process::{self, WAIT_TIMEOUT};
use crate::runner::leave_evidence;
use crate::scratch;
use crate::tools;

/// The kernel module directory of Debian's package.
const MODULES: &str = "/usr/lib/uml/modules";

/// The guest's init script.
const INIT: &str = include_str!("uml.sh");

/// The number of network links between the host and the guest.
const LINKS: u8 = 2;

/// The portal that the guest reaches over link 0.
pub fn portal() -> SocketAddr {
    portal_at(0)
}

/// The portal that the guest reaches over the given link (0 or 1).
pub fn portal_at(cable: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(10, 99, cable, 1), 3260))
}

/// The reason to skip, if this host cannot run a guest.
pub fn lacking() -> Option<String> {
    let programs =
        ["linux.uml", "iscsid", "iscsiadm", "mkfs.ext4", "mkfs.xfs", "fio", "ip", "ethtool", "modprobe", "busybox"];
    tools::missing(&programs).or_else(tools::not_root).or_else(|| {
        let tap = Path::new("/dev/net/tun").exists();
        (!tap).then(|| "no /dev/net/tun here (the guest's network needs it)".to_owned())
    })
}

/// A network namespace with the host's ends of the guest's links. It is removed on drop.
pub struct Network {
    name: String,
}

impl Network {
    /// Creates the namespace and its tap devices.
    pub fn new() -> Result<Self> {
        let network = Self { name: scratch::network_name() };
        ip(&["netns", "add", &network.name])?;
        network.inside("ip", &["link", "set", "lo", "up"])?;
        for cable in 0..LINKS {
            let tap = format!("tap{cable}");
            network.inside("ip", &["tuntap", "add", "dev", &tap, "mode", "tap"])?;
            network.inside("ip", &["addr", "add", &format!("{}/24", portal_at(cable).ip()), "dev", &tap])?;
            network.inside("ip", &["link", "set", &tap, "up"])?;
            // Offloaded segments reach the guest as frames that it drops: large reads would crawl.
            network.inside("ethtool", &["-K", &tap, "tso", "off", "gso", "off", "gro", "off"])?;
        }
        Ok(network)
    }

    /// Connects or disconnects a link. A disconnected link drops packets silently.
    pub fn plug(&self, cable: u8, plugged: bool) -> Result<()> {
        // Use a blackhole route, because the guest's driver does not recover once its tap device has been down. Strict
        // rp_filter then drops the guest's packets too.
        let change = if plugged { "del" } else { "add" };
        let strict = format!("echo 1 > /proc/sys/net/ipv4/conf/tap{cable}/rp_filter");
        self.inside("sh", &["-c", &strict])?;
        self.inside("ip", &["route", change, "blackhole", &format!("10.99.{cable}.2")]).map(drop)
    }

    /// The namespace's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn inside(&self, program: &str, arguments: &[&str]) -> Result<String> {
        ip(&[&["netns", "exec", &self.name, program], arguments].concat())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _best_effort = ip(&["netns", "delete", &self.name]);
    }
}

fn ip(arguments: &[&str]) -> Result<String> {
    process::run(Command::new("ip").args(arguments), WAIT_TIMEOUT)
}

/// A running guest. Killed when dropped.
pub struct Guest {
    child: Child,
    console: Receiver<String>,
    seen: Vec<String>,
    commands_sent: u32,
    directory: PathBuf,
}

impl Guest {
    /// Boots a guest that runs the shell script as root and powers off. `directory` must exist and must not be shared.
    pub fn boot(network: &Network, script: &str, directory: &Path) -> Result<Self> {
        Self::boot_with(network, script, directory, &[])
    }

    /// Like [`Self::boot`], and attaches these files as `/dev/ubdb`, `/dev/ubdc` and so on.
    pub fn boot_with(network: &Network, script: &str, directory: &Path, disks: &[PathBuf]) -> Result<Self> {
        let init = directory.join("init");
        fs::write(directory.join("script"), script)?;
        fs::write(&init, format!("#!/bin/sh\nHERE={}\nMODULES={MODULES}\n{INIT}", directory.display()))?;
        process::run(Command::new("chmod").arg("+x").arg(&init), WAIT_TIMEOUT)?;
        let mut command = process::bound("ip");
        command.env("LD_PRELOAD", tools::own_library("wideregisters")?);
        command.args([
            "netns",
            "exec",
            network.name(),
            "unshare",
            "--pid",
            "--fork",
            "--kill-child",
            "sh",
            "-c",
            // The `exit` keeps the shell running as the namespace's init process.
            "\"$@\"; exit",
            "sh",
            "linux.uml",
            "mem=512M",
            "rootfstype=hostfs",
            "rootflags=/",
            "ro",
        ]);
        command.arg(format!("init={}", init.display()));
        // Otherwise its PID file and control socket would be left in the home directory.
        command.arg(format!("uml_dir={}/", directory.display()));
        command.args((0..LINKS).map(|cable| format!("vec{cable}:transport=tap,ifname=tap{cable},depth=128,gro=1")));
        command.args(('b'..).zip(disks).map(|(letter, disk)| format!("ubd{letter}={}", disk.display())));
        command.args(["panic=-1", "quiet"]);
        command.args(["con=null", "con0=null,fd:1", "con1=null,fd:1"]);
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().context("cannot start linux.uml")?;
        let stdout = child.stdout.take().context("no console")?;
        let (sender, console) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).trim_end_matches('\r').to_owned();
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Self { child, console, seen: Vec::new(), commands_sent: 0, directory: directory.to_owned() })
    }

    /// Waits for a console line that starts with `start`, and returns the rest of it.
    pub fn wait_line(&mut self, start: &str, limit: Duration) -> Result<String> {
        let started = Instant::now();
        loop {
            match self.console.recv_timeout(limit.saturating_sub(started.elapsed())) {
                Ok(line) => {
                    self.seen.push(line.clone());
                    if let Some(rest) = line.strip_prefix(start) {
                        return Ok(rest.to_owned());
                    }
                    if line.starts_with("GUEST-FAILED") {
                        bail!("{line}\n{}", self.console_tail());
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    bail!("the guest did not say {start:?} within {} s\n{}", limit.as_secs(), self.console_tail())
                }
                Err(RecvTimeoutError::Disconnected) => {
                    bail!("the guest ended before {start:?}\n{}", self.console_tail())
                }
            }
        }
    }

    /// Whether the guest has printed a line with this prefix, or has failed. Does not block.
    pub fn has_said(&mut self, start: &str) -> bool {
        self.seen.extend(self.console.try_iter());
        self.seen.iter().any(|line| line.starts_with(start) || line.starts_with("GUEST-FAILED"))
    }

    /// Runs a shell command in the guest, concurrently with its script, and returns the output. The script must have
    /// started `answer_the_test`. The command can use the script's functions and variables.
    pub fn ask(&mut self, command: &str, limit: Duration) -> Result<String> {
        self.commands_sent += 1;
        let command_file = self.directory.join(format!("ask-{}", self.commands_sent));
        // The guest polls for this name, so the file must appear atomically.
        let draft = self.directory.join("draft");
        fs::write(&draft, command)?;
        fs::rename(&draft, &command_file)?;
        let status = self.wait_line(&format!("ANSWERED {} ", self.commands_sent), limit)?;
        let start = format!("ANSWER {} ", self.commands_sent);
        let lines: Vec<&str> = self.seen.iter().filter_map(|line| line.strip_prefix(&start)).collect();
        let answer = lines.join("\n");
        ensure!(status == "0", "{command:?} failed in the guest with status {status}\n{answer}");
        Ok(answer)
    }

    /// Waits until the script has succeeded and the guest has powered off.
    pub fn finish(mut self, limit: Duration) -> Result<()> {
        if !self.has_said("GUEST-END ") {
            self.wait_line("GUEST-END ", limit)?;
        }
        if !self.seen.iter().any(|line| line == "GUEST-END 0") {
            bail!("the guest's script failed\n{}", self.console_tail());
        }
        let mut ended = false;
        process::wait_until(WAIT_TIMEOUT, || {
            ended = matches!(self.child.try_wait(), Ok(Some(_)));
            ended
        });
        if !ended {
            bail!("the guest did not power off");
        }
        Ok(())
    }

    /// Simulates a power failure, which loses all data that the guest has not written to its disks. Returns the rest of
    /// the last console line that has the prefix `start`.
    pub fn cut_power(mut self, start: &str) -> Result<String> {
        self.kill();
        // Every guest process holds the console open, so EOF means that all have exited and released the disks.
        loop {
            match self.console.recv_timeout(WAIT_TIMEOUT) {
                Ok(line) => self.seen.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => bail!("processes of the guest outlive it"),
            }
        }
        let last = self.seen.iter().rev().find_map(|line| line.strip_prefix(start));
        last.map(str::to_owned).with_context(|| format!("the guest never said {start:?}\n{}", self.console_tail()))
    }

    fn kill(&mut self) {
        let _may_have_exited = self.child.kill();
        let _reaped = self.child.wait();
    }

    fn console_tail(&self) -> String {
        self.seen[self.seen.len().saturating_sub(60)..].join("\n")
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        leave_evidence(format!("---- the guest's console ----\n{}", self.console_tail()));
        self.kill();
    }
}
