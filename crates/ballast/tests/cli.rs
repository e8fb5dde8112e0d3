//! The command line without a running cluster. Every error must explain what to do next.

mod terminal;

use std::path::Path;
use std::process::{Command, Output, Stdio};

fn ballast(args: &[&str], data_dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ballast"));
    command.args(args).env("BALLAST_DATA_DIR", data_dir).env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Runs a command that must fail, and returns its standard error.
fn refused(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().expect("the program runs");
    let message = String::from_utf8(stderr).expect("text");
    assert!(!status.success(), "{message}");
    assert!(stdout.is_empty(), "errors go to standard error");
    assert!(!message.contains("panicked"), "{message}");
    message
}

#[test]
fn commands_without_a_running_ballast_say_what_to_start() {
    let dir = tempfile::tempdir().unwrap();
    for args in [
        &["status"][..],
        &["pool", "list", "--output", "json"],
        &["volume", "list"],
        &["volume", "stats"],
        &["volume", "stats", "demo", "--watch", "1", "--output", "json"],
        &["volume", "create", "demo", "1Gi"],
        &["volume", "delete", "demo", "--yes"],
    ] {
        let message = refused(&mut ballast(args, dir.path()));
        assert!(
            message.contains("ballast up --data-dir") && message.contains(dir.path().to_str().unwrap()),
            "{message}"
        );
    }
}

#[test]
fn bad_arguments_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    let message = refused(&mut ballast(&["volume", "create", "Not_A_Name", "1Gi"], dir.path()));
    assert!(message.contains("RFC 1123"), "{message}");
    let message = refused(&mut ballast(&["volume", "create", "demo", "1Zi"], dir.path()));
    assert!(message.contains("not a unit"), "{message}");
    let message = refused(&mut ballast(&["up", "--volume", "demo"], dir.path()));
    assert!(message.contains("NAME=SIZE"), "{message}");
    let message = refused(&mut ballast(&["status", "--log-level", "a=b=c"], dir.path()));
    assert!(message.contains("log filter"), "{message}");
    let message = refused(&mut ballast(&["volume", "stats", "--watch", "0"], dir.path()));
    assert!(message.contains("1..="), "{message}");
    let message = refused(&mut ballast(&["volume", "stats", "--target", "nowhere"], dir.path()));
    assert!(message.contains("host:port"), "{message}");
    let message = refused(&mut ballast(&["volume", "stats", "--target", "127.0.0.1:1"], dir.path()));
    assert!(message.contains("127.0.0.1:1") && message.contains("cannot be reached"), "{message}");
    assert!(std::fs::read_dir(dir.path()).unwrap().next().is_none(), "nothing was made");
}

#[test]
fn up_refuses_a_directory_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let lock = std::fs::File::create(dir.path().join("lock")).unwrap();
    std::fs::write(dir.path().join("lock"), "4711\n").unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let message = refused(&mut ballast(&["up"], dir.path()));
    assert!(message.contains("in use") && message.contains("4711"), "{message}");
    assert!(!dir.path().join("pools/pool-0").exists());
}

#[test]
fn a_child_whose_supervisor_is_gone_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    // Pid 1 is not the parent of this command.
    let message = refused(ballast(&["status"], dir.path()).env("BALLAST_SUPERVISOR_PID", "1"));
    assert!(message.contains("supervisor (pid 1)"), "{message}");
    let message = refused(ballast(&["status"], dir.path()).env("BALLAST_SUPERVISOR_PID", "x"));
    assert!(message.contains("not a pid"), "{message}");
    let own = std::process::id().to_string();
    let message = refused(ballast(&["status"], dir.path()).env("BALLAST_SUPERVISOR_PID", own));
    assert!(message.contains("ballast is not running"), "{message}");
}

#[test]
fn a_closed_pipe_is_not_a_panic() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = ballast(&["--help"], dir.path()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert!(!String::from_utf8_lossy(&output.stderr).contains("panicked"));
}

#[test]
fn ndm_once_prints_the_device_report() {
    let dir = tempfile::tempdir().unwrap();
    let (path, tree) = (|name: &str| dir.path().join(name), dir.path().to_str().unwrap());
    for name in ["sys/class/block", "sys/devices/sdb", "proc/1", "dev", "udev", "sparse"] {
        std::fs::create_dir_all(path(name)).unwrap();
    }
    for (name, text) in [
        ("sys/devices/sdb/dev", "8:16"),
        ("sys/devices/sdb/size", "2097152"),
        ("proc/1/mountinfo", ""),
        ("dev/sdb", "XFSB"),
        ("config", "filterconfigs:\n- {key: path-filter, state: true, exclude: nothing}\n"),
        ("bad", "filterconfigs: 5"),
    ] {
        std::fs::write(path(name), text).unwrap();
    }
    std::os::unix::fs::symlink(path("sys/devices/sdb"), path("sys/class/block/sdb")).unwrap();
    std::fs::File::create(path("sparse/0-ndm-sparse.img")).unwrap().set_len(1 << 30).unwrap();
    let at = |name: &str| format!("{tree}/{name}");
    let roots = ["sys", "proc", "dev", "udev"].map(|name| format!("--{name}={}", at(name)));
    let ndm = |more: &[&str]| {
        let mut command = ballast(&["ndm", "--once", "--node=n1"], dir.path());
        command.args(&roots).arg(format!("--sparse-dir={}", at("sparse"))).args(more);
        command
    };
    let output = ndm(&["--output=json", &format!("--config={}", at("config"))]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let [disk, file] = report["devices"].as_array().unwrap().as_slice() else { panic!("{report}") };
    assert_eq!((disk["spec"]["path"].as_str(), disk["offered"].as_bool()), (Some("/dev/sdb"), Some(false)));
    assert_eq!(disk["spec"]["filesystem"]["fsType"], "xfs");
    assert_eq!(
        (file["spec"]["path"].as_str(), file["offered"].as_bool()),
        (Some(&*at("sparse/0-ndm-sparse.img")), Some(true))
    );

    let output = ndm(&[]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("/dev/sdb: not offered: it holds xfs"), "{text}");

    let message = refused(&mut ndm(&[&format!("--config={}", at("bad"))]));
    assert!(message.contains("filterconfigs"), "{message}");
    let message = refused(ballast(&["ndm", "--output=json"], dir.path()).env_remove("KUBECONFIG"));
    assert!(message.contains("--once"), "{message}");
}

/// Starts a pool, waits until it listens, and stops it. Returns its log.
fn start_and_stop_pool(dir: &Path, args: &[&str]) -> String {
    let socket = dir.join("pool.sock");
    let listen = format!("unix:{}", socket.display());
    let mut command = ballast(&["pool", "serve", "--name", "a", "--listen", &listen], dir);
    let child = command.args(args).stderr(Stdio::piped()).spawn().expect("the program runs");
    for _ in 0..1200 {
        if std::os::unix::net::UnixStream::connect(&socket).is_ok() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("it runs");
    let output = child.wait_with_output().expect("it ends");
    let message = String::from_utf8(output.stderr).expect("text");
    assert!(output.status.success(), "{message}");
    message
}

#[test]
fn a_pool_is_created_once_and_starts_with_missing_or_malformed_hints() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (device, peers) = (path("disk.img"), path("peers.json"));
    let sized = format!("{device},size=256Mi");
    let create = ["--device", &sized, "--create", "--peers", &peers];
    let message = start_and_stop_pool(dir.path(), &create);
    assert!(message.contains("pool created") && message.contains("no hints"), "{message}");
    std::fs::write(&peers, "{").unwrap();
    let message = start_and_stop_pool(dir.path(), &create);
    assert!(!message.contains("pool created") && message.contains("malformed"), "{message}");
    std::fs::write(&peers, r#"{"peers": []}"#).unwrap();
    let message = start_and_stop_pool(dir.path(), &["--device", &device, "--peers", &peers]);
    assert!(message.contains("starting with hints"), "{message}");

    let other = path("other.img");
    std::fs::write(&other, vec![7; 64 << 20]).unwrap();
    let listen = format!("unix:{}", path("pool.sock"));
    let args = ["pool", "serve", "--name", "a", "--listen", &listen, "--device", &other, "--create"];
    let message = refused(&mut ballast(&args, dir.path()));
    assert!(message.contains("it was not changed"), "{message}");
}

#[test]
fn the_version_names_the_commit_and_the_pool_format() {
    let output = ballast(&["--version"], Path::new("unused")).output().unwrap();
    let (version, commit, format) = (env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"), ballast_pool::FORMAT_VERSION);
    let expected = format!("ballast {version} (commit {commit}, pool format {format})");
    assert!(String::from_utf8_lossy(&output.stdout).starts_with(&expected), "{output:?}");
}

#[test]
fn a_dash_is_not_taken_for_the_name_of_an_image() {
    for line in ["backup restore monday -r ./backups --to-file -", "pool export a.img --volume db --to -"] {
        let message = refused(&mut ballast(&Vec::from_iter(line.split(' ')), Path::new("unused")));
        assert!(message.contains("write ./-"), "{message}");
    }
}

#[test]
fn a_rollback_asks_only_on_a_terminal() {
    let dir = tempfile::tempdir().unwrap();
    for (suffix, typed, asks, outcome) in [
        ("", "\n", true, "not confirmed"),
        ("", "y\n", true, "not running"),
        ("--yes", "", false, "not running"),
        ("</dev/null", "", false, "not running"),
        (">/dev/null", "", false, "not running"),
    ] {
        let line = format!("volume snapshot rollback db monday {suffix}");
        let printed = terminal::run(dir.path(), &line, typed);
        assert!(printed.contains("[y/N]") == asks && printed.contains(outcome), "{line}: {printed}");
    }
}

#[test]
fn control_characters_in_a_refused_argument_are_escaped() {
    let dir = tempfile::tempdir().unwrap();
    for (raw, escaped) in [("a\x1b[2Jb", r"a\u{1b}[2Jb"), ("a\u{9b}\u{202e}b", r"a\u{9b}\u{202e}b")] {
        for start in ["", "volume show ", "volume show --", "status -o ", "volume create db ", "up --volume "] {
            let printed = terminal::run(dir.path(), &format!("{start}'{raw}'; echo status $?"), "");
            assert!(printed.contains(escaped) && printed.contains("status 2"), "{printed:?}");
            assert!(!printed.contains(['\x1b', '\u{9b}', '\u{202e}']) && !printed.contains("[0m"), "{printed:?}");
        }
    }
}
