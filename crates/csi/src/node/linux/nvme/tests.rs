//! The initiator against a directory that is laid out like the kernel's files.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

const SYMBOLS: &str = "0 T nvmf_connect_admin_queue\t[nvme_fabrics]\n0 T nvme_auth_negotiate\t[nvme_core]\n";
const MULTIPATH: &str = "sys/module/nvme_core/parameters/multipath";

struct Node {
    root: tempfile::TempDir,
    nvme: Nvme,
}

impl Node {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let node = Self { nvme: Nvme::new(root.path().into(), root.path().into()), root };
        node.put(kernel::FABRICS, "instance=-1,cntlid=-1,transport=%s,dhchap_secret=%s");
        node.put("sys/module/nvme_tcp/initstate", "live");
        node.put(MULTIPATH, "Y");
        node.put("proc/kallsyms", SYMBOLS);
        node.put("sys/block/nvme7n1/uuid", "id");
        node.put("sys/block/nvme7n1/size", "8");
        node
    }

    fn put(&self, path: &str, text: &str) {
        let path = self.root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    /// Controllers 0 and 1 are the paths of `pvc-1` through the two ports.
    fn controller(&self, number: usize, state: &str, ana_state: &str) {
        let put = |name: &str, text: &str| self.put(&format!("sys/class/nvme/nvme{number}/{name}"), text);
        put("subsysnqn", &Frontend::Nvme.qualify("pvc-1"));
        put("hostnqn", &format!("{HOST_PREFIX}csi-1"));
        put("address", &format!("traddr=fd00::1,trsvcid={}", SERVICE_PORTS[number]));
        put("state", state);
        put(&format!("nvme7c{number}n1/ana_state"), ana_state);
        put(KEY_ATTRIBUTE, &Key::of_secret(b"hunter2").unwrap().to_text());
        put("delete_controller", "");
        put("rescan_controller", "");
        put("reset_controller", "");
    }

    fn session(&self) -> Session {
        let mut sessions = self.nvme.sessions(None).unwrap();
        assert_eq!(sessions.len(), 1);
        sessions.remove(0)
    }

    fn triggered(&self, action: &str) -> [bool; 2] {
        [0, 1]
            .map(|number| attribute(self.root.path(), &format!("sys/class/nvme/nvme{number}/{action}")).unwrap() == "1")
    }

    /// The options of each connect.
    fn connects(&self) -> Vec<BTreeMap<String, String>> {
        let pair = |text: &str| text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).unwrap();
        let written = attribute(self.root.path(), kernel::FABRICS).unwrap();
        written.lines().skip(1).map(|line| line.split(',').map(pair).collect()).collect()
    }
}

fn attachment(number: u32) -> Attachment {
    Attachment {
        portal: "[fd00::1]:4420".parse().unwrap(),
        target: Frontend::Nvme.qualify(&format!("pvc-{number}")),
        serial: "id".into(),
        chap_user: format!("csi-{number}"),
        chap_secret: "hunter2".into(),
        read_only: false,
        needs_multipath: false,
    }
}

#[test]
fn controllers_outlast_any_outage_but_their_io_times_out() {
    let node = Node::new();
    node.nvme.login(&attachment(1)).unwrap();
    let connects = node.connects();
    assert_eq!(connects.len(), 2);
    for (options, port) in connects.iter().zip(["4420", "4421"]) {
        let found = ["traddr", "trsvcid", "ctrl_loss_tmo", "fast_io_fail_tmo"].map(|key| options[key].as_str());
        assert_eq!(found, ["fd00::1", port, "-1", "120"]);
    }
}

#[test]
fn concurrent_attachments_each_have_one_host_id_of_their_own() {
    let node = Node::new();
    let nvme = &node.nvme;
    std::thread::scope(|scope| {
        for number in 0..32 {
            scope.spawn(move || nvme.login(&attachment(number)).unwrap());
        }
    });
    let connects = node.connects();
    let pairs: BTreeSet<_> = connects.iter().map(|options| (&options["hostnqn"], &options["hostid"])).collect();
    let ids: BTreeSet<_> = connects.iter().map(|options| &options["hostid"]).collect();
    assert_eq!((connects.len(), pairs.len(), ids.len()), (64, 32, 32));
}

#[test]
fn a_node_without_multipath_has_one_controller_and_refuses_a_standby() {
    let node = Node::new();
    node.put(MULTIPATH, "N");
    let with_standby = Attachment { needs_multipath: true, ..attachment(1) };
    assert!(matches!(node.nvme.login(&with_standby), Err(Fault::NoNvmeMultipath)));
    node.nvme.login(&attachment(1)).unwrap();
    node.controller(0, "live", "optimized");
    node.nvme.restore_paths(&node.session()).unwrap();
    assert_eq!(node.connects().len(), 1);
}

#[test]
fn a_kernel_without_authentication_gets_a_secret_host_nqn_and_never_the_key() {
    for (path, text) in [(kernel::FABRICS, "transport=%s"), ("proc/kallsyms", "0 T nvmf_connect_admin_queue")] {
        let node = Node::new();
        node.put(path, text);
        node.nvme.login(&attachment(1)).unwrap();
        let host = format!("{HOST_PREFIX}csi-1{}", host_proof(b"hunter2"));
        node.controller(1, "live", "optimized");
        node.put("sys/class/nvme/nvme1/hostnqn", &host);
        assert_eq!(node.session().user, "csi-1");
        node.nvme.restore_paths(&node.session()).unwrap();
        let connects = node.connects();
        assert_eq!(connects.len(), 3);
        assert!(connects.iter().all(|options| options["hostnqn"] == host && !options.contains_key(KEY_ATTRIBUTE)));
        let attribute = node.root.path().join("sys/class/nvme/nvme1/hostnqn");
        assert_eq!(attribute.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn a_kernel_without_the_switch_has_multipath_if_it_has_its_policy() {
    let node = Node::new();
    fs::remove_file(node.root.path().join(MULTIPATH)).unwrap();
    assert!(!kernel::has_multipath(node.root.path()));
    node.put("sys/module/nvme_core/parameters/iopolicy", "numa");
    assert!(kernel::has_multipath(node.root.path()));
}

#[test]
fn a_session_keeps_its_disk_and_is_logged_in_while_a_path_serves() {
    let node = Node::new();
    node.put("sys/class/nvme/nvme2/subsysnqn", "nqn.2014.08.org.nvmexpress:local");
    node.controller(0, "connecting", "optimized");
    for (state, ana_state, logged_in, only_standby) in [
        ("live", "non-optimized", true, false),
        ("live", "inaccessible", false, true),
        ("resetting", "optimized", false, false),
        ("deleting (no IO)", "optimized", false, false),
    ] {
        node.controller(1, state, ana_state);
        let session = node.session();
        assert_eq!((session.logged_in, session.link), (logged_in, Link::Nvme { lacks_path: false, only_standby }));
        let disk = session.disk.unwrap();
        assert_eq!((disk.name.as_str(), disk.serial.as_str(), disk.bytes), ("nvme7n1", "id", 4096));
    }
    node.put("sys/block/nvme7n1/holders/dm-3/dm/name", "ballast-pvc-1_nvme7n1");
    node.put("sys/block/nvme7n1/holders/dm-3/size", "4");
    assert_eq!(node.session().disk.unwrap().name, "dm-3");
}

#[test]
fn a_missing_path_is_restored_with_the_options_of_the_login() {
    let node = Node::new();
    node.nvme.login(&attachment(1)).unwrap();
    node.controller(1, "live", "optimized");
    assert_eq!(node.session().link, Link::Nvme { lacks_path: true, only_standby: false });
    node.nvme.restore_paths(&node.session()).unwrap();
    let connects = node.connects();
    assert_eq!(connects[2..], connects[..1]);
    let key = node.root.path().join("sys/class/nvme/nvme1").join(KEY_ATTRIBUTE);
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn controllers_reconnect_if_both_are_on_the_standby() {
    let node = Node::new();
    node.controller(0, "live", "inaccessible");
    node.controller(1, "live", "inaccessible");
    assert_eq!(node.session().link, Link::Nvme { lacks_path: true, only_standby: true });
    node.nvme.restore_paths(&node.session()).unwrap();
    assert_eq!(node.triggered("reset_controller"), [true, true]);
}

#[test]
fn a_rescan_omits_the_standby_and_a_logout_does_not() {
    let node = Node::new();
    node.controller(0, "live", "inaccessible");
    node.controller(1, "live", "optimized");
    node.nvme.rescan(&node.session()).unwrap();
    node.nvme.logout(&node.session()).unwrap();
    assert_eq!(node.triggered("rescan_controller"), [false, true]);
    assert_eq!(node.triggered("delete_controller"), [true, true]);
}
