//! `kubectl ballast support-bundle`. It never requests a Secret or a ConfigMap.

mod gather;
mod scrub;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use ballast_api::build::Build;
use ballast_overview::kubernetes::Collector;
use ballast_overview::model::{Gap, now_ms};
use flate2::write::GzEncoder;
use futures_util::StreamExt as _;
use serde::Serialize;
use serde_json::{Value, json};

use self::scrub::Scrubber;
use crate::doctor;
use crate::error::Error;
use crate::text::wrap;

const CONCURRENT_LOGS: usize = 8;

#[derive(Debug, Serialize)]
pub(crate) struct Written {
    file: String,
    objects: usize,
    logs: usize,
    pub(crate) gaps: Vec<Gap>,
}

/// Never overwrites a file, and leaves none behind after an error.
pub(crate) async fn write(collector: &Collector, path: Option<&Path>) -> Result<Written, Error> {
    let default = || PathBuf::from(jiff::Timestamp::now().strftime("ballast-support-%Y%m%d-%H%M%S.tar.gz").to_string());
    let path = path.map_or_else(default, Path::to_owned);
    let failed = |source| Error::Write { path: path.clone(), source };
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(failed)?;
    let result = match fill(collector, file, path.display().to_string()).await {
        Ok(Written { objects: 0, gaps, .. }) if !gaps.is_empty() => {
            Err(Error::Unreadable { what: gaps[0].what.clone(), why: gaps[0].why.clone() })
        }
        result => result.map_err(failed),
    };
    if result.is_err() {
        _ = fs::remove_file(&path);
    }
    result
}

async fn fill(collector: &Collector, file: File, name: String) -> io::Result<Written> {
    let mut archive = Archive(tar::Builder::new(GzEncoder::new(file, flate2::Compression::default())));
    let (overview, checks, (mut kinds, gaps)) =
        tokio::join!(collector.overview(), doctor::run(collector), gather::objects(collector));
    let logs = gather::logs(collector.namespace(), kinds.get("pods").map_or(&[], Vec::as_slice));
    let mut written = Written { file: name, objects: kinds.values().map(Vec::len).sum(), logs: 0, gaps };

    let mut scrubber = Scrubber::default();
    for object in kinds.values_mut().flatten() {
        scrubber.fields(object);
    }
    for (plural, objects) in kinds {
        archive.json(&format!("objects/{plural}.json"), Value::Array(objects), &scrubber)?;
    }
    archive.json("overview.json", json!(overview), &scrubber)?;
    archive.json("doctor.json", json!(checks), &scrubber)?;

    let fetch = async |log: gather::Log| (collector.fetcher().text(&log.path).await, log.file);
    let mut fetched = futures_util::stream::iter(logs).map(fetch).buffer_unordered(CONCURRENT_LOGS);
    while let Some((text, file)) = fetched.next().await {
        match text {
            Ok(text) => {
                archive.add(&file, &scrubber.text(&text))?;
                written.logs += 1;
            }
            Err(error) => written.gaps.push(Gap { what: file, why: error.to_string(), essential: false }),
        }
    }
    let build = Build::current();
    let manifest = json!({
        "plugin_version": build.version,
        "plugin_commit": build.commit,
        "pool_format": build.pool_format,
        "gaps": written.gaps,
    });
    archive.json("manifest.json", manifest, &scrubber)?;
    archive.0.into_inner()?.finish()?.sync_all()?;
    Ok(written)
}

struct Archive(tar::Builder<GzEncoder<File>>);

impl Archive {
    fn json(&mut self, name: &str, mut value: Value, scrubber: &Scrubber) -> io::Result<()> {
        scrubber.strings(&mut value);
        self.add(name, &crate::text::json(&value)?)
    }

    fn add(&mut self, name: &str, text: &str) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_ms() / 1000);
        self.0.append_data(&mut header, format!("ballast-support/{name}"), text.as_bytes())
    }
}

pub(crate) fn text(written: &Written) -> String {
    wrap(0, &format!("Wrote {} objects and {} logs to {}", written.objects, written.logs, written.file))
        + "Secrets were left out. It still has names, addresses and logs, so read it before you share it.\n"
}
