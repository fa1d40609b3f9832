"""The two changes that the test makes to restic repositories on the servers' disks."""

import base64
import hashlib
import json
import os
import re
import subprocess
import tempfile

from servers import CLUSTER, runs_restic

CHEAP_SCRYPT = {"N": 2, "r": 8, "p": 1}


def directories(nodes):
    places = [CLUSTER / node / "lib/verwalter-backup/repositories" for node in nodes] + [CLUSTER / "storage/root/backups"]
    return [config.parent for place in places for pattern in ("shop/config", "_[0-9]*/shop/config") for config in place.glob(pattern)]


def password(nodes, repository):
    """The repositories in `_N` have the password that the manual derives from secrets key N."""
    if not repository.parent.name.startswith("_"):
        return (CLUSTER / nodes[0] / "etc/verwalter-backup/password").read_text().strip()
    keys = re.findall(r"(?s)-----BEGIN.*?-----END.*?\n", (CLUSTER / nodes[0] / "etc/lithos/keys/cluster").read_text())
    with tempfile.NamedTemporaryFile("w") as key:
        print(keys[int(repository.parent.name[1:])], file=key, flush=True)
        signature = subprocess.check_output(["ssh-keygen", "-q", "-Y", "sign", "-n", "verwalter-backup", "-f", key.name], input=b"")
    return hashlib.sha256(base64.b64decode(b"".join(signature.splitlines()[1:-1]))[-64:]).hexdigest()


def backdate(nodes, times):
    """Lets time pass, because static programs ignore libfaketime. `times` has the new Unix time for each backup ID."""
    for repository in directories(nodes):
        restic = ["restic", "--no-lock", "--no-cache", "--quiet", "--repo", repository, "--password-command", f"echo {password(nodes, repository)}"]
        for snapshot in json.loads(subprocess.check_output([*restic, "snapshots", "--json"])) or []:
            tags = dict(tag.split("=", 1) for tag in snapshot["tags"])
            if tags["id"] in times:
                change = ["--remove", f"time={tags['time']}", "--add", f"time={round(times[tags['id']] * 1000)}"]
                subprocess.run([*restic, "tag", *change, snapshot["id"]], check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["chown", "-R", "--reference", repository, repository / "snapshots"], check=True)


def cheapen_keys(nodes):
    """Encrypts each master key again with a trivial scrypt cost, in restic's documented key format.

    restic calibrates scrypt to half a second for every start, which would be most of the test's CPU time.
    """
    for path in [path for repository in directories(nodes) for path in repository.glob("keys/" + "[0-9a-f]" * 64)]:
        key = json.loads(path.read_text())
        if key["N"] == CHEAP_SCRYPT["N"] or runs_restic(nodes):
            continue
        passphrase, data = password(nodes, path.parents[1]).encode(), base64.b64decode(key["data"])
        nonce = data[:16]
        master_key = aes("256-ctr", derive(passphrase, key)[:32], data[16:-16], "-iv", nonce.hex())
        key |= CHEAP_SCRYPT
        secret = derive(passphrase, key)
        ciphertext = aes("256-ctr", secret[:32], master_key, "-iv", nonce.hex())
        mac_key = secret[48:] + aes("128-ecb", secret[32:48], nonce, "-nopad")
        mac = subprocess.check_output(["openssl", "mac", "-binary", "-macopt", f"hexkey:{mac_key.hex()}", "Poly1305"], input=ciphertext)
        text = json.dumps(key | {"data": base64.b64encode(nonce + ciphertext + mac).decode()}).encode()
        # A running restic may have listed the old key.
        if not runs_restic(nodes):
            replacement = path.with_name(hashlib.sha256(text).hexdigest())
            replacement.write_bytes(text)
            os.chown(replacement, path.stat().st_uid, path.stat().st_gid)
            path.unlink()


def derive(passphrase, key):
    return hashlib.scrypt(passphrase, salt=base64.b64decode(key["salt"]), n=key["N"], r=key["r"], p=key["p"], maxmem=2**28)


def aes(mode, key, data, *options):
    return subprocess.check_output(["openssl", "enc", f"-aes-{mode}", "-K", key.hex(), *options], input=data)
