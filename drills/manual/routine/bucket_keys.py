"""Creates and revokes access keys in MinIO, through its admin API."""

import hashlib
import io
import json
import subprocess
import zipfile

from production import SECRET

ENDPOINT = "http://127.0.0.1:9000"


def request(method: str, path: str, key: str, body: bytes = b"") -> int:
    """`key` is the ID and the secret, separated by a colon. Returns the status."""
    curl = ["curl", "-sS", "--max-time", "60", "-o", "/dev/null", "-w", "%{http_code}", "-X", method, "--data-binary", "@-"]
    signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", key, "-H", f"x-amz-content-sha256: {hashlib.sha256(body).hexdigest()}"]
    return int(subprocess.check_output([*curl, *signature, ENDPOINT + path], input=body))


def create(key_id: str, secret: str) -> None:
    # Unlike `add-user`, an import needs no encrypted body.
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as files:
        files.writestr("iam-assets/users.json", json.dumps({key_id: {"secretKey": secret, "status": "enabled"}}))
        files.writestr("iam-assets/user_mappings.json", json.dumps({key_id: {"version": 1, "policy": "readwrite"}}))
    assert request("PUT", "/minio/admin/v3/import-iam", f"drill:{SECRET}", archive.getvalue()) == 200
    assert request("GET", "/hooks", f"{key_id}:{secret}") == 200


def revoke(key_id: str, secret: str) -> None:
    assert request("DELETE", f"/minio/admin/v3/remove-user?accessKey={key_id}", f"drill:{SECRET}") == 200
    assert request("GET", "/hooks", f"{key_id}:{secret}") == 403
