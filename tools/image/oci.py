"""Write directories as the layers of a container image, in the OCI image layout."""

import gzip
import hashlib
import io
import json
import platform
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
MEDIA_TYPE = "application/vnd.oci.image"


def write_layer(directory: Path, root: Path) -> None:
    """Pack `root` as `directory/layer.tar.gz`, and write the layer's digests to `directory/layer.json`.

    Owners and times are left out, so equal files give an equal digest and a registry stores the layer only once.
    """

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", 0
        return entry

    layer = directory / "layer.tar.gz"
    with gzip.GzipFile(layer, "wb", compresslevel=6, mtime=0) as stream, tarfile.open(fileobj=stream, mode="w") as tar:
        for path in sorted(root.iterdir()):
            tar.add(path, path.name, filter=normalize)
    with open(layer, "rb") as compressed, gzip.open(layer) as plain:
        digests = {
            "digest": f"sha256:{hashlib.file_digest(compressed, 'sha256').hexdigest()}",
            "diff_id": f"sha256:{hashlib.file_digest(plain, 'sha256').hexdigest()}",
        }
    (directory / "layer.json").write_text(json.dumps(digests))


def write_archive(output: Path, name: str, tag: str, settings: dict[str, Any], layers: Sequence[Path]) -> None:
    """Write an image with the given `layers`, which are directories that `write_layer` has filled.

    The archive also has the `manifest.json` that `docker load` reads.
    """
    files: dict[str, bytes | Path] = {}

    def add_json(kind: str, value: dict[str, Any]) -> dict[str, Any]:
        data = json.dumps(value).encode()
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        files[blob_path(digest)] = data
        return {"mediaType": f"{MEDIA_TYPE}.{kind}.v1+json", "digest": digest, "size": len(data)}

    descriptors, diff_ids = [], []
    for directory in layers:
        digests, layer = json.loads((directory / "layer.json").read_text()), directory / "layer.tar.gz"
        files[blob_path(digests["digest"])] = layer
        diff_ids.append(digests["diff_id"])
        descriptors.append(
            {"mediaType": f"{MEDIA_TYPE}.layer.v1.tar+gzip", "digest": digests["digest"], "size": layer.stat().st_size}
        )
    system = {"architecture": ARCHITECTURES[platform.machine()], "os": "linux"}
    config = add_json("config", {**system, "config": settings, "rootfs": {"type": "layers", "diff_ids": diff_ids}})
    manifest = add_json(
        "manifest",
        {"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.manifest.v1+json", "config": config, "layers": descriptors},
    )
    names = {"io.containerd.image.name": f"{name}:{tag}", "org.opencontainers.image.ref.name": tag}
    index = {"schemaVersion": 2, "manifests": [{**manifest, "platform": system, "annotations": names}]}
    docker = {
        "Config": blob_path(config["digest"]),
        "RepoTags": [f"{name}:{tag}"],
        "Layers": [blob_path(layer["digest"]) for layer in descriptors],
    }
    top_level = {"oci-layout": {"imageLayoutVersion": "1.0.0"}, "index.json": index, "manifest.json": [docker]}
    files |= {path: json.dumps(value).encode() for path, value in top_level.items()}

    partial = output.with_suffix(".new")
    with tarfile.open(partial, "w") as archive:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content) if isinstance(content, bytes) else content.stat().st_size
            with io.BytesIO(content) if isinstance(content, bytes) else open(content, "rb") as stream:
                archive.addfile(entry, stream)
    partial.replace(output)


def blob_path(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"
