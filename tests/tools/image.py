"""Checks an image made by image/build.sh: every digest and size is right, both indexes name the same blobs.

    image.py FILE.tar NAME:TAG
"""

import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile


def check_tools(layer: bytes, env: dict[str, str]) -> None:
    """Runs the file system tools in a chroot, where a missing library or configuration file shows."""
    with tempfile.TemporaryDirectory() as root:
        subprocess.run(["tar", "-xC", root], input=layer, check=True)
        for name in ("ext4.img", "xfs.img"):
            with open(f"{root}/{name}", "wb") as disk:
                disk.truncate(1 << 30)

        def run(*command: str) -> str:
            return subprocess.check_output(command, cwd=root, env=env, text=True, preexec_fn=lambda: os.chroot("."))

        for kind in ("ext4", "xfs"):
            run(f"mkfs.{kind}", "-q", f"/{kind}.img")
            assert f'TYPE="{kind}"' in run("blkid", "-p", f"/{kind}.img")
        run("e2fsck", "-fn", "/ext4.img")
        assert "metadata_csum" in run("dumpe2fs", "-h", "/ext4.img")
        run("xfs_growfs", "-V")
        run("losetup", "-V")
        run("fstrim", "-V")


def main(path, tag):
    with tarfile.open(path) as archive:
        files = {entry.name: archive.extractfile(entry).read() for entry in archive if entry.isfile()}
    blobs = {name: data for name, data in files.items() if name.startswith("blobs/sha256/")}
    for name, data in blobs.items():
        assert hashlib.sha256(data).hexdigest() == name.rsplit("/", 1)[1], name

    def blob(descriptor):
        name = "blobs/" + descriptor["digest"].replace(":", "/")
        assert len(blobs[name]) == descriptor["size"], name
        return name, blobs[name]

    assert json.loads(files["oci-layout"]) == {"imageLayoutVersion": "1.0.0"}
    (entry,) = json.loads(files["index.json"])["manifests"]
    assert entry["annotations"]["io.containerd.image.name"] == tag
    manifest = json.loads(blob(entry)[1])
    config_name, config = blob(manifest["config"])
    (layer_name, layer), = [blob(descriptor) for descriptor in manifest["layers"]]
    config = json.loads(config)
    assert config["rootfs"]["diff_ids"] == ["sha256:" + hashlib.sha256(layer).hexdigest()]
    assert config["config"]["User"] == "65534:65534"
    docker = json.loads(files["manifest.json"])
    assert docker == [{"Config": config_name, "RepoTags": [tag], "Layers": [layer_name]}]

    with tarfile.open(fileobj=io.BytesIO(layer)) as root:
        entries = {entry.name: entry for entry in root}
    (program,) = config["config"]["Entrypoint"]
    assert entries[program.lstrip("/")].mode == 0o755
    assert not any(name.endswith("bin/sh") for name in entries)
    assert entries["etc/mke2fs.conf"].isfile()
    assert entries["etc/ssl/certs/ca-certificates.crt"].size > 0
    assert all((entry.uid, entry.gid, entry.mtime) == (0, 0, 0) for entry in entries.values())
    assert entry["platform"]["architecture"] == config["architecture"]
    if os.geteuid() == 0:
        check_tools(layer, dict(setting.split("=", 1) for setting in config["config"]["Env"]))
    else:
        print("SKIPPED running the file system tools: chroot needs root")


main(*sys.argv[1:])
