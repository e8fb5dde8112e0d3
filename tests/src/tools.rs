//! Locates the programs that tests need, and compiles the harness's C tools on first use.

use std::env;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};

use crate::process;

/// The build profile's directory, such as `target/release`. How deep a test lies below it depends on Cargo's version.
fn profile_dir() -> Result<PathBuf> {
    let exe = env::current_exe().context("cannot find the running test's own file")?;
    let profile = exe.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    profile.map(Path::to_owned).context("the test does not lie below target/PROFILE")
}

/// Cargo's `target` directory.
fn target_dir() -> Result<PathBuf> {
    Ok(profile_dir()?.parent().context("the test does not lie below target/PROFILE")?.to_owned())
}

/// The `ballast` binary under test: `$BALLAST_BIN`, or the one that was built beside this test.
pub fn ballast() -> Result<PathBuf> {
    let path = match env::var_os("BALLAST_BIN") {
        Some(path) => PathBuf::from(path),
        None => profile_dir()?.join("ballast"),
    };
    if !path.is_file() {
        bail!("there is no {}. Build it with `cargo build --release -p ballast`, or set BALLAST_BIN.", path.display());
    }
    fs::canonicalize(&path).with_context(|| path.display().to_string())
}

/// The path of a crate's example, built with the same profile as this test.
pub fn example(package: &str, name: &str) -> Result<PathBuf> {
    let path = profile_dir()?.join("examples").join(name);
    if !path.is_file() {
        bail!("there is no {}. Build it with `cargo build --release -p {package} --examples`.", path.display());
    }
    Ok(path)
}

/// Searches `PATH`, `/usr/sbin` and `/sbin` for a program.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut dirs: Vec<PathBuf> = env::split_paths(&path).collect();
    dirs.extend(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.into_iter().map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// The reason to skip, if any of these programs is not installed.
pub fn missing(programs: &[&str]) -> Option<String> {
    let absent: Vec<&str> = programs.iter().copied().filter(|program| find(program).is_none()).collect();
    (!absent.is_empty()).then(|| format!("{} not installed (scripts/install-tools.sh)", absent.join(", ")))
}

/// The reason to skip, if the test is not running as root.
pub fn not_root() -> Option<String> {
    (!rustix::process::geteuid().is_root()).then(|| "needs root (network namespaces)".to_owned())
}

/// A `qemu-img` with iSCSI support: the system's, or the private copy that `scripts/install-tools.sh` unpacks if the
/// system's cannot load the module.
pub fn qemu_img() -> Option<Command> {
    qemu("qemu-img")
}

/// Another program from the same installation as [`qemu_img`].
pub fn qemu(program: &str) -> Option<Command> {
    static FOUND: OnceLock<Option<(PathBuf, Option<PathBuf>)>> = OnceLock::new();
    let (image_tool, modules) = FOUND.get_or_init(find_qemu_img).as_ref()?;
    let mut command = process::bound(image_tool.with_file_name(program));
    if let Some(modules) = modules {
        command.env("QEMU_MODULE_DIR", modules);
    }
    Some(command)
}

fn find_qemu_img() -> Option<(PathBuf, Option<PathBuf>)> {
    let private = target_dir().ok()?.join("tools/qemu/usr");
    let modules =
        fs::read_dir(private.join("lib")).ok().and_then(|mut entries| Some(entries.next()?.ok()?.path().join("qemu")));
    let candidates = [(find("qemu-img"), None), (Some(private.join("bin/qemu-img")).filter(|p| p.is_file()), modules)];
    candidates.into_iter().find_map(|(program, modules)| {
        let program = program?;
        has_iscsi_driver(&program, modules.as_deref()).ok()?.then_some((program, modules))
    })
}

/// Whether `qemu-img` connects to a listener of ours when it is given an iSCSI URL.
fn has_iscsi_driver(program: &Path, modules: Option<&Path>) -> Result<bool> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let url = format!("iscsi://{}/iqn.2016-09.com.openebs.cstor:probe/0", listener.local_addr()?);
    let mut command = process::bound(program);
    command.args(["info", &url]).envs(modules.map(|modules| ("QEMU_MODULE_DIR", modules)));
    let mut probe = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // Open until the probe has ended, so that it does not reconnect.
    let mut connection = None;
    process::wait_until(process::WAIT_TIMEOUT, || {
        connection = listener.accept().ok();
        connection.is_some() || !matches!(probe.try_wait(), Ok(None))
    });
    let _may_have_exited = probe.kill();
    probe.wait()?;
    Ok(connection.is_some())
}

/// The reason to skip, if the harness's C tools cannot be compiled.
pub fn missing_for_own() -> Option<String> {
    missing(&["gcc"]).or_else(|| {
        let header = Path::new("/usr/include/iscsi/iscsi.h");
        (!header.exists()).then(|| "libiscsi-dev not installed (scripts/install-tools.sh)".to_owned())
    })
}

/// Compiles `tools/NAME.c` with the initiators if the binary is out of date, and returns its path.
pub fn own(name: &str) -> Result<PathBuf> {
    let main = format!("{name}.c");
    compile(
        name,
        &[&main, "initiator.c", "iscsi.c", "nvme.c", "nvme_queue.c"],
        &["initiator.h", "nvme_queue.h"],
        &["-liscsi"],
    )
}

/// Like [`own`], for a standalone `tools/NAME.c`.
pub fn own_alone(name: &str) -> Result<PathBuf> {
    compile(name, &[&format!("{name}.c")], &[], &[])
}

/// Like [`own_alone`], but builds a shared library for `LD_PRELOAD`.
pub fn own_library(name: &str) -> Result<PathBuf> {
    compile(&format!("{name}.so"), &[&format!("{name}.c")], &[], &["-shared", "-fPIC"])
}

/// Like [`own_library`], for the `ballast` binary. A static binary would silently run without the library.
pub fn library_for_ballast(name: &str) -> Result<PathBuf> {
    let binary = ballast()?;
    let libraries = process::run_any(Command::new("ldd").arg(&binary), process::WAIT_TIMEOUT)?.stdout;
    if !String::from_utf8_lossy(&libraries).contains("libc.so") {
        bail!("{} is linked statically, so it cannot load {name}. Use a binary from `cargo build`.", binary.display());
    }
    own_library(name)
}

fn compile(name: &str, sources: &[&str], headers: &[&str], flags: &[&str]) -> Result<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools");
    let out = target_dir()?.join("tools").join(name);
    let modified = |path: &Path| fs::metadata(path).and_then(|meta| meta.modified()).ok();
    let newest = sources.iter().chain(headers).filter_map(|file| modified(&directory.join(file))).max();
    if modified(&out).is_some() && modified(&out) > newest {
        return Ok(out);
    }
    fs::create_dir_all(out.parent().context("no parent directory")?)?;
    // Compile to a unique name and rename, so that concurrent runs never execute a partial file.
    let temporary = out.with_file_name(format!("{name}.{}", std::process::id()));
    let mut compiler = Command::new("gcc");
    compiler.args(["-std=gnu23", "-O2", "-Wall", "-Wextra", "-Werror", "-o"]).arg(&temporary);
    compiler.args(sources.iter().map(|file| directory.join(file))).args(flags);
    process::run(&mut compiler, process::WAIT_TIMEOUT).with_context(|| format!("cannot compile {name}"))?;
    fs::rename(&temporary, &out)?;
    Ok(out)
}
