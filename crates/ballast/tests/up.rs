//! `ballast up` with real child processes: startup, use, crashes, restart and shutdown.

mod service;
mod terminal;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

/// Far beyond what is needed, so that only a hang fails.
const TIMEOUT: Duration = Duration::from_secs(180);

/// A running `ballast up`; killed when the test ends early, and its children with it.
struct Up(Child);

impl Drop for Up {
    fn drop(&mut self) {
        if self.0.kill().is_ok() {
            _ = self.0.wait();
        }
    }
}

fn ballast(data_dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ballast"));
    command.args(args).env("BALLAST_DATA_DIR", data_dir).env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Starts and waits for the address block.
fn up(data_dir: &Path, portal: &str, args: &[&str]) -> Up {
    let mut command = ballast(data_dir, &["up", "--portal", portal, "--pool-size", "1Gi"]);
    let mut child = command.args(args).stdout(Stdio::piped()).spawn().expect("the program runs");
    let stdout = BufReader::new(child.stdout.take().expect("is piped"));
    let up = Up(child);
    let mut printed = String::new();
    for line in stdout.lines() {
        let line = line.expect("text");
        printed += &format!("{line}\n");
        if line.starts_with("Ctrl-C") {
            assert!(printed.contains(portal), "{printed}");
            return up;
        }
    }
    panic!("ballast up ended: {printed}");
}

fn run(data_dir: &Path, args: &[&str]) -> (bool, String) {
    let Output { status, stdout, stderr } = ballast(data_dir, args).output().expect("the program runs");
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

fn status(data_dir: &Path) -> Value {
    let (success, text) = run(data_dir, &["status", "--output", "json"]);
    assert!(success, "{text}");
    serde_json::from_str(&text).expect("JSON")
}

fn until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start.elapsed() < TIMEOUT, "waited too long: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn pids(status: &Value) -> Vec<Pid> {
    let processes = status["processes"].as_array().expect("a list");
    let pid = |process: &Value| Pid::from_raw(i32::try_from(process["pid"].as_i64()?).ok()?);
    processes.iter().filter_map(pid).collect()
}

fn names(status: &Value) -> Vec<&str> {
    status["volumes"].as_array().expect("a list").iter().filter_map(|volume| volume["name"].as_str()).collect()
}

fn wait_healthy(data_dir: &Path) {
    until("all volumes are Healthy", || {
        let status = status(data_dir);
        let volumes = status["volumes"].as_array()?;
        volumes.iter().all(|volume| volume["state"] == "Healthy").then_some(())
    });
}

#[test]
fn a_local_cluster_keeps_its_volumes_across_crashes_and_restarts() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path();
    // Use an address unique to this process, because another test could take the port while the target is down.
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let address = Ipv4Addr::new(127, 128 + (high & 0x3f), middle, low);
    let port = TcpListener::bind((address, 0)).and_then(|socket| socket.local_addr()).expect("a port").port();
    let portal = format!("{address}:{port}");

    let mut first = up(dir, &portal, &["--volume", "demo=64Mi"]);
    wait_healthy(dir);
    let now = status(dir);
    assert_eq!((pids(&now).len(), names(&now)), (4, vec!["demo"]));
    assert_eq!(now["portal"], portal.as_str());
    assert_eq!(now["volumes"][0]["replicas"].as_array().map(Vec::len), Some(3));
    assert!(now["pools"].as_array().is_some_and(|pools| pools.iter().all(|pool| pool["state"] == "Online")));

    let (success, printed) = run(dir, &["up", "--portal", &portal]);
    assert!(!success && printed.contains("in use"), "{printed}");
    // Query a pool by its endpoint, as for a pool outside the local cluster.
    let endpoint = format!("unix:{}", dir.join("run/pool-0.sock").display());
    let (success, printed) = run(dir, &["pool", "list", "--at", &endpoint]);
    assert!(success && printed.contains("pool-0") && !printed.contains("pool-1"), "{printed}");
    let (success, printed) = run(dir, &["pool", "scrub", "--at", &endpoint]);
    assert!(success && printed.contains("pool-0"), "{printed}");
    let (success, printed) = run(dir, &["volume", "stats"]);
    assert!(success && printed == "volume demo, since the target started serving it: no commands\n", "{printed}");
    let (success, printed) = run(dir, &["volume", "stats", "demo", "--output", "json"]);
    let stats: Value = serde_json::from_str(&printed).expect("JSON");
    assert!(success && stats[0]["kinds"][1]["stages"][4]["stage"] == "total", "{printed}");
    let (success, printed) = run(dir, &["volume", "stats", "other"]);
    assert!(!success && printed.contains("ballast volume list"), "{printed}");
    let (success, printed) = run(dir, &["volume", "create", "more", "32Mi", "--replicas", "1"]);
    assert!(success && printed.contains("cstor:more"), "{printed}");
    let (success, printed) = run(dir, &["volume", "create", "more", "32Mi"]);
    assert!(!success && printed.contains("already exists"), "{printed}");
    let (success, printed) = run(dir, &["volume", "delete", "more"]);
    assert!(!success && printed.contains("--yes"), "{printed}");
    wait_healthy(dir);

    // A killed pool and a killed target are restarted, and the volumes recover.
    for index in [0, 3] {
        let before = pids(&status(dir));
        kill_process(before[index], Signal::KILL).expect("it runs");
        until("the process is back", || {
            let process = status(dir)["processes"][index].clone();
            (process["restarts"] == 1 && process["state"] == "running").then_some(())
        });
    }
    wait_healthy(dir);

    // No child outlives the supervisor.
    let children = pids(&status(dir));
    first.0.kill().expect("it runs");
    first.0.wait().expect("it ends");
    until("all children are gone", || children.iter().all(|pid| test_kill_process(*pid).is_err()).then_some(()));

    // The volumes are rediscovered even without the registry.
    std::fs::remove_dir_all(dir.join("registry")).expect("the registry is there");
    let mut second = up(dir, &portal, &[]);
    wait_healthy(dir);
    assert_eq!(names(&status(dir)), ["demo", "more"]);
    let (success, printed) = run(dir, &["volume", "delete", "more", "--yes"]);
    assert!(success, "{printed}");
    assert_eq!(names(&status(dir)), ["demo"]);

    let children = pids(&status(dir));
    kill_process(Pid::from_child(&second.0), Signal::TERM).expect("it runs");
    assert!(second.0.wait().expect("it ends").success());
    assert!(children.iter().all(|pid| test_kill_process(*pid).is_err()), "a child outlived an orderly stop");

    // The pools are intact, and the deleted volume does not reappear.
    for pool in 0..3 {
        let image = dir.join(format!("pools/pool-{pool}/disk-0.img"));
        let (success, printed) = run(dir, &["pool", "inspect", image.to_str().expect("text"), "--verify"]);
        assert!(success, "{printed}");
    }
    let _third = up(dir, &portal, &["--pools", "4"]);
    wait_healthy(dir);
    let now = status(dir);
    assert_eq!((names(&now), pids(&now).len()), (vec!["demo"], 5));
}

#[test]
fn a_deep_data_directory_and_a_fractional_size_are_accepted() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("x".repeat(150));
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let address = Ipv4Addr::new(127, 192 + (high & 0x3f), middle, low);
    let portal = TcpListener::bind((address, 0)).and_then(|socket| socket.local_addr()).expect("a port");
    let _up = up(&dir, &portal.to_string(), &["--volume", "demo=0.01Gi"]);
    wait_healthy(&dir);
    assert_eq!(status(&dir)["volumes"][0]["size_bytes"], 2622 * 4096);
}

/// Opens more connections than the servers below have descriptors. Every other one starts a request.
fn idle_sockets(address: &str) -> Vec<TcpStream> {
    let open = |number: usize| {
        let mut socket = TcpStream::connect(address).expect("the server listens");
        _ = socket.write_all(&b"P"[..number % 2]);
        socket
    };
    (0..160).map(open).collect()
}

fn with_descriptors(limits: &str, data_dir: &Path, args: &[&str], log: &Path) -> Up {
    let mut command = Command::new("prlimit");
    command.arg(format!("--nofile={limits}")).arg(env!("CARGO_BIN_EXE_ballast")).args(args);
    command.env("BALLAST_DATA_DIR", data_dir).env_remove("RUST_LOG").stdout(Stdio::null());
    Up(command.stderr(std::fs::File::create(log).expect("a log file")).spawn().expect("prlimit runs"))
}

fn free_address() -> String {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.local_addr()).expect("a port").to_string()
}

#[test]
fn a_pool_with_few_descriptors_serves_a_client_among_idle_sockets() {
    let (temp, address) = (tempfile::tempdir().unwrap(), free_address());
    let (device, log) = (format!("{}/a.img,size=128Mi", temp.path().display()), temp.path().join("log"));
    let args = ["pool", "serve", "--name", "a", "--create", "--device", &device, "--listen", &address];
    let mut pool = with_descriptors("64:128", temp.path(), &args, &log);
    let responds = || run(temp.path(), &["pool", "list", "--at", &address]).0.then_some(());
    until("the pool starts", responds);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", pool.0.id())).unwrap();
    assert!(
        limits.lines().any(|line| line.split_whitespace().eq("Max open files 128 128 files".split(' '))),
        "{limits}"
    );

    let _idle = idle_sockets(&address);
    until("the pool responds", responds);
    let text = std::fs::read_to_string(&log).unwrap();
    assert!(text.contains("closing idle connections") && !text.contains("cannot accept"), "{text}");
    assert!(text.lines().count() < 30, "{text}");
    kill_process(Pid::from_child(&pool.0), Signal::TERM).unwrap();
    assert!(until("the pool stops", || pool.0.try_wait().unwrap()).success());
}

#[test]
fn the_dashboard_serves_a_client_among_idle_sockets() {
    let (temp, address) = (tempfile::tempdir().unwrap(), free_address());
    let args = ["--pools", "1", "--busy-poll", "0", "--cache", "512Ki", "--dashboard", &address];
    let _up = up(&temp.path().join("data"), &free_address(), &args);
    until("the dashboard starts", || TcpStream::connect(&address).ok());
    let _idle = idle_sockets(&address);
    let mut client = TcpStream::connect(&address).unwrap();
    write!(client, "GET / HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
    assert_eq!(BufReader::new(client).lines().next().unwrap().unwrap(), "HTTP/1.1 200 OK");
}

#[test]
fn pool_options_are_checked_and_passed_on() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("data");
    for (variable, flag) in [
        ("BALLAST_DEFRAG_RATE", "--defrag-rate"),
        ("BALLAST_REBUILD_RATE", "--rebuild-rate"),
        ("BALLAST_PAGE_CACHE", "--page-cache"),
    ] {
        let output = ballast(&data, &["up", "--portal", &free_address()]).env(variable, "banana").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("banana") && error.contains(flag), "{error}");
        assert!(!data.exists());
    }
    let _up = up(&data, &free_address(), &["--pools", "1", "--defrag-rate", "0", "--rebuild-rate", "1k"]);
    let command_line = |pid: &Pid| std::fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap();
    let children: Vec<_> = pids(&status(&data)).iter().map(command_line).collect();
    let tuned = children.iter().filter(|line| line.contains("--rebuild-rate=1000B\0--defrag-rate=0\0"));
    assert_eq!(tuned.count(), 1, "{children:?}");
}

#[test]
fn help_fits_in_a_hundred_columns() {
    let (_, help) = run(Path::new("unused"), &["pool", "serve", "--help"]);
    assert!(help.contains("--device") && help.lines().all(|line| line.chars().count() <= 100), "{help}");
}

#[test]
fn control_characters_in_a_snapshot_name_are_escaped() {
    let temp = tempfile::tempdir().unwrap();
    let _up = up(temp.path(), &free_address(), &["--pools", "1"]);
    wait_healthy(temp.path());
    // The last command fails, and its error quotes the name.
    for verb in ["snapshot create demo", "snapshot delete demo", "revert demo --snapshot"] {
        let line = format!("volume {verb} a\x1b[2J");
        let (_, printed) = run(temp.path(), &Vec::from_iter(line.split(' ')));
        assert!(printed.contains(r"a\u{1b}[2J") && !printed.contains('\x1b'), "{printed:?}");
    }
}

/// The newest second that the volume `db` can be rewound to, as a command-line value.
fn newest_second(data_dir: &Path) -> String {
    until("db has history", || {
        let status = status(data_dir);
        let volume = status["volumes"].as_array()?.iter().find(|volume| volume["name"] == "db")?;
        Some(format!("@{}", volume["rewind"]["available"].as_array()?.last()?["last_s"]))
    })
}

#[test]
fn reducing_a_rewind_window_or_budget_asks_on_a_terminal() {
    const MIB: u64 = 1 << 20;
    let temp = tempfile::tempdir().unwrap();
    let _up = up(temp.path(), &free_address(), &["--pools", "1", "--volume", "db=8Mi"]);
    // A response is typed only where a question is expected. The default budget, 0, is 16 MiB here.
    for (options, typed, expected) in [
        ("--rewind-window 30m", "", (1800, 0)),
        ("--rewind-window 1h", "", (3600, 0)),
        ("--rewind-window 1m", "\n", (3600, 0)),
        ("--rewind-window off", "n\n", (3600, 0)),
        ("--rewind-window 2h --rewind-budget 15Mi", "n\n", (3600, 0)),
        ("--rewind-window 1h --rewind-budget 32Mi", "", (3600, 32 * MIB)),
        ("--rewind-budget 0", "n\n", (3600, 32 * MIB)),
        ("--rewind-budget 8Mi", "y\n", (3600, 8 * MIB)),
        ("--rewind-budget 0", "", (3600, 0)),
        ("--rewind-window 3m", "y\n", (180, 0)),
        ("--rewind-window 2m --yes", "", (120, 0)),
        ("--rewind-window 1m </dev/null", "", (60, 0)),
    ] {
        wait_healthy(temp.path());
        let printed = terminal::run(temp.path(), &format!("volume set db {options}"), typed);
        assert_eq!(printed.contains("[y/N]"), !typed.is_empty(), "{options}: {printed}");
        until(options, || {
            let rewind = &status(temp.path())["volumes"][0]["rewind"];
            ((rewind["window_s"].as_u64()?, rewind["budget_bytes"].as_u64()?) == expected).then_some(())
        });
    }
}

#[test]
fn volume_commands_print_their_results_as_json() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let _up = up(dir, &free_address(), &["--pools", "1"]);
    let json = |line: &str| -> Value {
        wait_healthy(dir);
        let output = ballast(dir, &["volume"]).args(line.split(' ')).args(["-o", "json"]).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).expect(line)
    };
    let created = json("create db 8Mi --rewind-window 10m");
    assert_eq!(created["name"], "db");
    assert_eq!(json("show db")["iqn"], created["iqn"]);
    assert_eq!(json("verify db")["agreeing"][0], "pool-0");
    let second = newest_second(dir);
    assert!(json(&format!("rewind db --open {second}"))["url"].is_string());
    let reverted = json(&format!("revert db --to {second}"));
    assert_eq!(json(&format!("clone db {} copy", reverted["kept_snapshot"].as_str().unwrap()))["name"], "copy");

    let (success, printed) = run(dir, &["volume", "describe", "db"]);
    assert!(success && printed.contains("ALLOCATED") && !printed.contains("cstor:demo"), "{printed}");
    let (success, printed) = run(dir, &["volume", "show", "other"]);
    assert!(!success && printed.contains("there is no volume other"), "{printed}");
    let (success, printed) = run(dir, &["volume", "create", "other", "8Mi", "--protocol", "nvme"]);
    assert!(!success && printed.contains("--nvme-portal") && !names(&status(dir)).contains(&"other"), "{printed}");
}

#[test]
fn commands_show_how_to_attach_an_nvme_volume() {
    let (temp, portal) = (tempfile::tempdir().unwrap(), free_address());
    let (dir, image) = (temp.path(), temp.path().join("image"));
    let _up = up(dir, &free_address(), &["--pools", "1", "--nvme-portal", &portal]);
    std::fs::write(&image, [1u8; 4096]).unwrap();
    let import = format!("volume import copy {} --protocol nvme", image.display());
    let connect = format!("nvme connect -t tcp -a {} -n nqn.2016-09.com.openebs.cstor", portal.replace(':', " -s "));
    for (line, volume) in [
        ("volume create db 8Mi --protocol NVMe/TCP", "db"),
        ("status", "db"),
        ("volume set demo --protocol nvme", "demo"),
        ("volume show demo", "demo"),
        (import.as_str(), "copy"),
    ] {
        let (success, printed) = run(dir, &Vec::from_iter(line.split(' ')));
        assert!(success && printed.contains(&format!("{connect}:{volume} ")), "{line}: {printed}");
    }
    wait_healthy(dir);
    let now = status(dir);
    assert!(now["nvme_portals"][0] == portal.as_str() && now["volumes"][0]["protocol"] == "nvme", "{now}");
}

#[test]
fn a_change_of_protocol_returns_once_a_target_has_the_volume() {
    let temp = tempfile::tempdir().unwrap();
    let [portal, standby, nvme, nvme_standby] = std::array::from_fn(|_| free_address());
    let line = format!("--pools 1 --standby {standby} --nvme-portal {nvme} --nvme-standby {nvme_standby}");
    let _up = up(temp.path(), &portal, &Vec::from_iter(line.split(' ')));
    wait_healthy(temp.path());
    let (success, printed) = run(temp.path(), &["volume", "set", "demo", "--protocol", "nvme"]);
    assert!(success, "{printed}");
    assert_ne!(status(temp.path())["volumes"][0]["target_state"], "standby");
}

/// The arguments of each example in one section of the help's examples.
fn examples(section: &str) -> Vec<&'static str> {
    let (_, rest) = include_str!("../src/cli/examples.txt").split_once(section).expect("the section exists");
    rest.lines().take_while(|line| !line.starts_with('[')).filter_map(|line| line.strip_prefix("ballast ")).collect()
}

#[test]
fn the_local_examples_in_the_help_run() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("ballast-data");
    let shell = |line: &str| {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(format!("exec \"$0\" {line}")).arg(env!("CARGO_BIN_EXE_ballast"));
        command.current_dir(temp.path()).env_clear().stdin(Stdio::null());
        command
    };
    let succeeds = |line: &str| {
        let output = shell(line).output().unwrap();
        assert!(output.status.success(), "ballast {line}: {output:?}");
    };

    let line = format!("{} --nvme-portal {}", examples("[up]")[0], free_address());
    let mut cluster = up(&data, &free_address(), &Vec::from_iter(line.split(' ').skip(1)));
    for line in examples("[running]") {
        wait_healthy(&data);
        match line.strip_suffix("'5 minutes ago'") {
            Some(start) => succeeds(&format!("{start}{}", newest_second(&data))),
            None => succeeds(line),
        }
    }
    for line in examples("[servers]") {
        let (start, _) = line.rsplit_once(' ').unwrap();
        let address = free_address();
        let mut server = Up(shell(&format!("{start} {address}")).spawn().unwrap());
        until(line, || {
            assert_eq!(server.0.try_wait().unwrap(), None, "ballast {line}");
            TcpStream::connect(&address).ok()
        });
    }
    kill_process(Pid::from_child(&cluster.0), Signal::TERM).unwrap();
    assert!(cluster.0.wait().unwrap().success());
    for line in examples("[stopped]") {
        succeeds(line);
    }
    if cfg!(feature = "kubernetes") {
        for name in ["old", "new"] {
            std::fs::create_dir(temp.path().join(name)).unwrap();
        }
        for line in examples("[tools]") {
            succeeds(line);
        }
    }
}

fn succeed(data_dir: &Path, line: &str) -> String {
    let (success, printed) = run(data_dir, &Vec::from_iter(line.split(' ')));
    assert!(success, "ballast {line}: {printed}");
    printed
}

#[test]
fn the_examples_that_need_spare_pools_run() {
    let temp = tempfile::tempdir().unwrap();
    let _up = up(temp.path(), &free_address(), &["--pools", "4", "--replicas", "1", "--volume", "db=8Mi"]);
    for line in examples("[spare pools]") {
        wait_healthy(temp.path());
        succeed(temp.path(), line);
    }
    let now = status(temp.path());
    assert_eq!(now["pools"].as_array().unwrap().len(), 3, "{now}");
    assert_ne!(now["volumes"][0]["replicas"][0]["pool"], "pool-0", "{now}");
}

#[test]
fn the_standby_examples_run() {
    let temp = tempfile::tempdir().unwrap();
    let bucket = temp.path().to_str().unwrap();
    let lines: Vec<_> = examples("[standby]").iter().map(|line| line.replace("s3://my-bucket", bucket)).collect();
    let [ship, follow, promote, rewind, promote_rewound, drill] = &lines[..] else { panic!("{lines:?}") };
    let spawn = |dir: &Path, line: &str| Up(ballast(dir, &Vec::from_iter(line.split(' '))).spawn().unwrap());

    let source = temp.path().join("source");
    let _source = up(&source, &free_address(), &["--pools", "1", "--volume", "db=8Mi", "--volume", "logs=8Mi"]);
    wait_healthy(&source);
    let _shipper = spawn(&source, ship);
    until("both volumes have a backup", || {
        let (success, printed) = run(&source, &["backup", "list", "-r", ship.rsplit(' ').next()?]);
        (success && printed.contains(" db ") && printed.contains(" logs ")).then_some(())
    });

    for rewinds in [false, true] {
        let site = temp.path().join(format!("standby-{rewinds}"));
        let _site = up(&site, &free_address(), &["--pools", "1"]);
        let follower = spawn(&site, follow);
        let instant_ms = until("the standby has a state", || {
            let groups: Value = serde_json::from_str(&run(&site, &["standby", "status", "-o", "json"]).1).ok()?;
            groups[0]["instant_ms"].as_u64()
        });
        if rewinds {
            drop(follower);
            let second = instant_ms / 1000 + 1;
            until("that second is past", || (UNIX_EPOCH.elapsed().ok()?.as_secs() > second).then_some(()));
            succeed(&site, &rewind.replace("'10 minutes ago'", &format!("@{second}")));
            succeed(&site, promote_rewound);
        } else {
            assert!(succeed(&site, drill).contains("logs-drill"));
            succeed(&site, promote);
        }
        wait_healthy(&site);
        assert!(names(&status(&site)).contains(&"logs"));
    }
}
