//! A repository that release 65312ab wrote with GNU tar. `fixtures/write-export.sh` creates it.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn export_of_65312ab_is_restored_and_passes_its_check() {
    let rig = Rig::new().await;
    let fixture = zstd::decode_all(&include_bytes!("../../../fixtures/export-65312ab.tar.zst")[..]).unwrap();
    tar::Archive::new(fixture.as_slice()).unpack(rig.path("")).unwrap();
    let stored = crate::report::read_outcome(&fs::read_to_string(rig.path("outcome")).unwrap()).unwrap().unwrap();
    let summary: Summary = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(json!(summary), stored);

    // Only root can set the owners.
    let expected = if rustix::process::geteuid().is_root() { Verdict::Same } else { Verdict::AttributesDiffer };
    fs::create_dir(rig.path("new")).unwrap();
    assert_eq!(rig.restore(&summary, true).await.unwrap(), expected);
    assert_eq!(fs::read(rig.path("new/second")).unwrap(), b"contents\n");
    assert_eq!(rig.run(Task::Check(summary), quiet(), "new").await, Ok(expected));
}
