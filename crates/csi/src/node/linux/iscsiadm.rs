//! Node records, logins and logouts through the host's iscsiadm.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ballast_api::k8s::labels::IQN_PREFIX;

use super::iscsid;
use super::node_records::{self, USER_SETTING};
use super::program::{Program, locate, with_root};
use crate::attachment::Attachment;
use crate::node::error::{Fault, Result};

const DATABASES: [&str; 2] = ["/etc/iscsi/nodes", "/var/lib/iscsi/nodes"];
const TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_NOT_FOUND: i32 = 21;
/// open-iscsi offers only MD5 by default, which FIPS mode forbids. Versions before 2.1.1 reject this setting.
const CHAP_ALGORITHMS: [&str; 4] = ["-n", "node.session.auth.chap_algs", "-v", "SHA256,MD5"];

pub(super) struct Iscsiadm {
    host_root: PathBuf,
    /// iscsiadm can fail while another instance changes the record database.
    records: Mutex<()>,
}

impl Iscsiadm {
    pub(super) fn new(host_root: PathBuf) -> Self {
        Self { host_root, records: Mutex::new(()) }
    }

    fn enter<T: Send>(&self, work: impl FnOnce(Program) -> Result<T> + Send) -> Result<T> {
        with_root(&iscsid::root(Path::new("/proc"), &self.host_root)?, || {
            let path = locate("iscsiadm").ok_or(Fault::NoIscsiadm)?;
            work(Program { accept: &[EXIT_NOT_FOUND], timeout: Some(TIMEOUT), ..Program::new(&path) })
        })
    }

    pub(super) fn check(&self) -> Result<()> {
        self.enter(|_| Ok(()))
    }

    pub(super) fn login(&self, attachment: &Attachment) -> Result<()> {
        let portal = attachment.portal.to_string();
        let node = ["-m", "node", "-T", &attachment.target, "-p", &portal];
        let settings = [
            // After a reboot the volume may belong to another node.
            ("node.startup", "manual"),
            ("node.conn[0].startup", "manual"),
            ("node.session.nr_sessions", "1"),
            // Give up well before the kubelet does; it retries.
            ("node.conn[0].timeo.login_timeout", "10"),
            ("node.session.initial_login_retry_max", "2"),
            ("node.session.scan", "auto"),
            ("node.session.auth.authmethod", "CHAP"),
            (USER_SETTING, &attachment.chap_user),
            ("node.session.auth.password", &attachment.chap_secret),
            // iscsid.conf may ask for mutual CHAP on behalf of other storage.
            ("node.session.auth.username_in", ""),
            ("node.session.auth.password_in", ""),
        ];
        let mut update = [&node[..], &["-o", "update"]].concat();
        update.extend(settings.iter().flat_map(|&(name, value)| ["-n", name, "-v", value]));
        self.enter(|iscsiadm| {
            let records = self.records.lock().unwrap_or_else(PoisonError::into_inner);
            delete(&iscsiadm, &attachment.target)?;
            let iscsiadm = Program { accept: &[], secret: Some(&attachment.chap_secret), ..iscsiadm };
            iscsiadm.run(&[&node[..], &["-o", "new"]].concat())?;
            match iscsiadm.run(&[&update[..], &CHAP_ALGORITHMS].concat()) {
                Err(Fault::Program { .. }) => iscsiadm.run(&update)?,
                result => result?,
            };
            drop(records);
            iscsiadm.run(&[&node[..], &["--login"]].concat()).map(drop)
        })
    }

    pub(super) fn logout(&self, session: u32) -> Result<()> {
        self.enter(|iscsiadm| iscsiadm.run(&["-m", "session", "-r", &session.to_string(), "--logout"]).map(drop))
    }

    pub(super) fn delete_record(&self, iqn: &str) -> Result<()> {
        let _records = self.records.lock().unwrap_or_else(PoisonError::into_inner);
        self.enter(|iscsiadm| delete(&iscsiadm, iqn))
    }

    pub(super) fn own_records(&self) -> Result<Vec<String>> {
        self.enter(|iscsiadm| {
            let mut own = Vec::new();
            let databases: Vec<_> = DATABASES.iter().map(Path::new).filter(|path| path.exists()).collect();
            if !databases.is_empty() {
                for database in databases {
                    own.extend(node_records::own(database).map_err(Fault::io("list iSCSI node records"))?);
                }
                return Ok(own);
            }
            // Only iscsiadm knows where the database is.
            for iqn in iscsiadm.run(&["-m", "node"])?.split_whitespace().filter(|word| word.starts_with(IQN_PREFIX)) {
                if node_records::is_own(&iscsiadm.run(&["-m", "node", "-T", iqn])?) {
                    own.push(iqn.to_owned());
                }
            }
            Ok(own)
        })
    }
}

/// Saves a process when the record database is in a usual place and has no such target.
fn delete(iscsiadm: &Program, iqn: &str) -> Result<()> {
    let databases = DATABASES.map(Path::new);
    if databases.iter().any(|path| path.exists()) && !databases.iter().any(|path| path.join(iqn).exists()) {
        return Ok(());
    }
    iscsiadm.run(&["-m", "node", "-T", iqn, "-o", "delete"]).map(drop)
}
