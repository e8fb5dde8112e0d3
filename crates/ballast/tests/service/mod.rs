//! `ballast up` as a service, and the signals that its commands get.

mod careless;

use std::os::unix::net::UnixDatagram;

use super::*;

fn stop(mut up: Up, signal: Signal) {
    kill_process(Pid::from_child(&up.0), signal).expect("it runs");
    assert!(up.0.wait().expect("it ends").success(), "{signal:?}");
}

/// Starts the program with SIGHUP and SIGQUIT at their defaults, or with SIGHUP ignored as by `nohup`.
fn with_signals(data_dir: &Path, handling: &str, args: &[&str]) -> Command {
    let mut command = Command::new("env");
    command.args([handling, env!("CARGO_BIN_EXE_ballast")]).args(args).env("BALLAST_DATA_DIR", data_dir);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

fn check(data_dir: &Path) -> Option<i32> {
    ballast(data_dir, &["status", "--check"]).output().expect("the program runs").status.code()
}

#[test]
fn the_units_command_needs_a_first_start_keeps_its_options_and_notifies_systemd() {
    let (temp, portal) = (tempfile::tempdir().unwrap(), free_address());
    let (data, accounts, socket) = (temp.path().join("data"), temp.path().join("chap"), temp.path().join("notify"));
    let unit = include_str!("../../../../examples/ballast.service");
    let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/local/bin/ballast ")).unwrap();
    let line = line.replace("/var/lib/ballast", data.to_str().unwrap());
    let args = Vec::from_iter(line.split(' '));
    let (success, printed) = run(&data, &args);
    assert!(!success && printed.contains("mount its disk") && !data.exists(), "{printed}");

    std::fs::create_dir(&accounts).unwrap();
    std::fs::write(accounts.join("node.session.auth.username"), "user").unwrap();
    std::fs::write(accounts.join("node.session.auth.password"), "SecretSecret12").unwrap();
    stop(up(&data, &portal, &["--pools", "1", "--chap", accounts.to_str().unwrap()]), Signal::TERM);
    assert_eq!(check(&data), Some(2));
    let (success, printed) = run(&data, &["up", "--reset", "chap", "--volume", "huge=2Pi"]);
    assert!(!success && printed.contains("invalid volume size"), "a failed start keeps CHAP on: {printed}");
    std::fs::rename(data.join("pools"), temp.path().join("unmounted")).unwrap();
    std::fs::create_dir(data.join("pools")).unwrap();
    let (success, printed) = run(&data, &args);
    assert!(!success && printed.contains("mount its disk"), "{printed}");
    std::fs::rename(temp.path().join("unmounted"), data.join("pools")).unwrap();

    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let message = || {
        let mut buffer = [0; 64];
        let length = systemd.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    for (handling, signal) in
        [("--default-signal", Signal::HUP), ("--default-signal", Signal::QUIT), ("--ignore-signal=HUP", Signal::INT)]
    {
        let service = Up(with_signals(&data, handling, &args).env("NOTIFY_SOCKET", &socket).spawn().unwrap());
        assert_eq!(message(), "READY=1");
        if signal == Signal::INT {
            kill_process(Pid::from_child(&service.0), Signal::HUP).unwrap();
        }
        until("all is healthy", || (check(&data) == Some(0)).then_some(()));
        let now = status(&data);
        let target = std::fs::read_to_string(format!("/proc/{}/cmdline", now["processes"][1]["pid"])).unwrap();
        assert!(
            now["portal"] == portal.as_str() && now["health"] == "Healthy" && target.contains("--chap"),
            "{now} {target}"
        );
        stop(service, signal);
        assert_eq!(message(), "STOPPING=1");
    }
}

#[test]
fn the_check_tells_a_degraded_volume_from_one_that_is_not_served() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let _up = up(dir, &free_address(), &["--volume", "db=8Mi"]);
    until("all is healthy", || (check(dir) == Some(0)).then_some(()));
    for (index, expected) in [(0, 1), (1, 2)] {
        let pid = Pid::from_raw(status(dir)["processes"][index]["pid"].as_i64().unwrap().try_into().unwrap()).unwrap();
        std::fs::rename(dir.join(format!("pools/pool-{index}")), dir.join(format!("unplugged-{index}"))).unwrap();
        kill_process(pid, Signal::KILL).unwrap();
        until("the loss shows", || (check(dir) == Some(expected)).then_some(()));
    }
}

#[test]
fn a_pool_that_is_away_or_has_moved_keeps_its_volume() {
    let (temp, portal) = (tempfile::tempdir().unwrap(), free_address());
    let (dir, options) = (temp.path(), ["--pools", "2", "--replicas", "1", "--volume", "db=8Mi"]);
    let first = up(dir, &portal, &options);
    wait_healthy(dir);
    let volume = status(dir)["volumes"][0].clone();
    stop(first, Signal::TERM);
    let home = dir.join("pools").join(volume["replicas"][0]["pool"].as_str().unwrap()).join("disk-0.img");
    let moved = dir.join("pools/pool-2/disk-0.img");
    std::fs::create_dir(dir.join("pools/pool-2")).unwrap();
    std::fs::rename(&home, &moved).unwrap();
    let second = up(dir, &portal, &options);
    wait_healthy(dir);
    assert_eq!(status(dir)["volumes"][0]["replicas"][0]["pool"], "pool-2");
    stop(second, Signal::TERM);

    std::fs::rename(&moved, dir.join("away")).unwrap();
    std::fs::remove_dir_all(dir.join("registry")).unwrap();
    let _third = up(dir, &portal, &options);
    assert!(names(&status(dir)).is_empty(), "no empty volume takes the name");
    std::fs::rename(dir.join("away"), &moved).unwrap();
    until("the volume is back", || (status(dir)["volumes"][0]["id"] == volume["id"]).then_some(()));
    assert_eq!(names(&status(dir)), ["db"]);
}

#[test]
fn the_check_notices_a_frozen_target_and_unreadable_records_of_hosts() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let _up = up(dir, &free_address(), &["--pools", "1", "--standby", &free_address()]);
    until("all is healthy", || (check(dir) == Some(0)).then_some(()));
    std::fs::write(dir.join("hosts"), "").unwrap();
    assert_eq!(check(dir), Some(2));
    std::fs::remove_file(dir.join("hosts")).unwrap();
    assert_eq!(status(dir)["processes"][2]["name"], "standby");
    kill_process(pids(&status(dir))[2], Signal::STOP).unwrap();
    let (success, printed) = run(dir, &["status", "--check"]);
    assert!(!success && printed.contains("standby does not respond"), "{printed}");
}

#[test]
fn an_interrupted_command_says_what_it_leaves() {
    let temp = tempfile::tempdir().unwrap();
    // A supervisor that never responds.
    std::fs::create_dir(temp.path().join("run")).unwrap();
    let supervisor = std::os::unix::net::UnixListener::bind(temp.path().join("run/ballast.sock")).unwrap();
    let drain = with_signals(temp.path(), "--default-signal", &["pool", "drain", "pool-0"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let _connection = supervisor.accept().unwrap();
    kill_process(Pid::from_child(&drain), Signal::HUP).unwrap();
    let output = drain.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(129) && printed.contains("SIGHUP") && printed.contains("--cancel"),
        "{output:?}"
    );
}

#[test]
fn a_stream_is_imported_only_if_it_has_the_given_length() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let _up = up(dir, &free_address(), &["--pools", "1"]);
    let data: Vec<u8> = (0..(2 << 20) + 512).map(|at: u32| if at >> 19 == 1 { 0 } else { (at % 251) as u8 }).collect();
    let import = |size: usize| {
        let size = format!("{size}B");
        let mut child =
            ballast(dir, &["volume", "import", "copy", "-", "--size", &size]).stdin(Stdio::piped()).spawn().unwrap();
        _ = child.stdin.take().unwrap().write_all(&data);
        child.wait().unwrap().success()
    };
    assert!(!import(data.len() - 1) && !import(data.len() + 1));
    assert_eq!(names(&status(dir)), ["demo"]);
    assert!(import(data.len()));
    wait_healthy(dir);
    let exported = ballast(dir, &["volume", "export", "copy", "-"]).output().unwrap().stdout;
    assert!(exported[..data.len()] == data && exported.len() == data.len().next_multiple_of(4096));
}
