#!/usr/bin/env python3
"""images.py DIR BUSYBOX.tar: writes stand-ins for Docker's official images to the OCI layout DIR.

Each image has busybox, this host's real program with its libraries, and the users and metadata of the official image.
"""

import glob
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "fixtures"))
from oci import Layout, directory, entry, layer  # noqa: E402

PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
UNUSED_FILES = re.compile(r"/(man|test|config-3[^/]*)/")
MYSQL_CONFIG = b"""[mysqld]
datadir=/var/lib/mysql
skip-name-resolve
innodb-log-file-size=4M
innodb-use-native-aio=0
debug-no-sync
"""
NGINX_CONFIG = b"""user nginx;
error_log /var/log/nginx/error.log notice;
events {}
http {
    access_log /var/log/nginx/access.log;
    include /etc/nginx/conf.d/*.conf;
}
"""


def host_files(*patterns):
    """Returns the entries of the matching files and of the libraries that they load."""
    matches = (path for pattern in patterns for path in glob.glob(pattern, recursive=True))
    paths = {path for path in matches if os.path.isfile(path) and not UNUSED_FILES.search(path)}
    programs = [path for path in paths if "bin/" in path or path.endswith(".so")]
    libraries = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=False).stdout
    paths.update(re.findall(r"(/\S+) \(0x", libraries))
    return [entry(path[1:], Path(path).read_bytes(), mode=0o755) for path in sorted(paths)]


def symlink(path, target):
    return entry(path, kind=tarfile.SYMTYPE, link=target)


def account(name, uid, home, *directories):
    """Returns the entries of a user and of the directories that the user owns."""
    users = f"root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n{name}:x:{uid}:{uid}::/{home}:/bin/sh\n"
    groups = f"root:x:0:\nnogroup:x:65534:\n{name}:x:{uid}:\n"
    owned = [directory(path, uid=uid, gid=uid) for path in (home, *directories)]
    return [entry("etc/passwd", users.encode()), entry("etc/group", groups.encode()), *owned]


def postgres():
    root = max(glob.glob("/usr/lib/postgresql/*/bin/initdb")).removesuffix("/bin/initdb")
    data = "/var/lib/postgresql/data"
    programs = [f"{root}/bin/{name}" for name in ("postgres", "initdb", "pg_ctl", "psql", "pg_isready")]
    files = host_files(*programs, f"{root}/lib/plpgsql.so", f"{root}/lib/dict_snowball.so", "/usr/sbin/gosu")
    files += host_files(root.replace("/lib/", "/share/") + "/**", "/usr/share/zoneinfo/UTC")
    files += account("postgres", 999, "var/lib/postgresql", data[1:], "run/postgresql")
    environment = [f"{PATH}:{root}/bin", f"PGDATA={data}"]
    return files, {"Cmd": ["postgres"], "Env": environment, "Volumes": {data: {}}, "StopSignal": "SIGINT"}


def mysql():
    programs = [f"/usr/bin/{name}" for name in ("mariadb", "mariadb-install-db", "my_print_defaults")]
    files = host_files(*programs, "/usr/sbin/mariadbd", "/usr/sbin/gosu", "/usr/share/mysql/**", "/usr/share/mariadb/**")
    files += [symlink("usr/sbin/mysqld", "mariadbd"), symlink("usr/bin/mysql", "mariadb"), entry("etc/my.cnf", MYSQL_CONFIG)]
    files += account("mysql", 999, "var/lib/mysql", "run/mysqld")
    return files, {"Cmd": ["mysqld"], "Volumes": {"/var/lib/mysql": {}}}


def redis():
    # The server and the checker are one program. Debian's package redis-server only adds this link and a service.
    files = host_files("/usr/bin/redis-check-rdb", "/usr/bin/redis-cli", "/usr/sbin/gosu")
    files += [symlink("usr/bin/redis-server", "redis-check-rdb"), *account("redis", 999, "data")]
    return files, {"Cmd": ["redis-server"], "Volumes": {"/data": {}}, "WorkingDir": "/data"}


def nginx():
    files = host_files("/usr/sbin/nginx") + account("nginx", 101, "var/lib/nginx")
    files += [
        entry("etc/nginx/nginx.conf", NGINX_CONFIG),
        entry("etc/nginx/conf.d/default.conf", b"server { listen 80; root /usr/share/nginx/html; }\n"),
        entry("usr/share/nginx/html/index.html", b"nginx\n"),
        symlink("var/log/nginx/access.log", "/dev/stdout"),
        symlink("var/log/nginx/error.log", "/dev/stderr"),
    ]
    return files, {"Cmd": ["nginx", "-g", "daemon off;"], "StopSignal": "SIGQUIT"}


def node():
    # The host's Node.js can be in a home directory, which is not in the image's PATH.
    program = os.path.realpath(shutil.which("node"))
    link = [] if program in ("/usr/bin/node", "/usr/local/bin/node") else [symlink("usr/local/bin/node", program)]
    # Debian's build loads these built-in modules from files.
    modules = [f"/usr/share/nodejs/{name}/**" for name in ("acorn*", "cjs-module-lexer", "minimatch", "undici")]
    return host_files(program, *modules) + link + account("node", 1000, "home/node"), {"Cmd": ["node"]}


def python():
    files = host_files("/usr/bin/python3", f"/usr/lib/{Path('/usr/bin/python3').resolve().name}/**")
    return [*files, symlink("usr/bin/python", "python3")], {"Cmd": ["python3"], "Env": [PATH, "LANG=C.UTF-8"]}


def musl_program(name):
    with tempfile.TemporaryDirectory() as scratch:
        program = Path(scratch, name)
        subprocess.run(["musl-gcc", "-static", "-o", program, HERE / f"{name}.c"], check=True)
        return entry(f"usr/bin/{name}", program.read_bytes(), mode=0o755)


def busybox():
    """The applets are hard links, as in the official image. One program stands for those of the Alpine images."""
    program = Path(shutil.which("busybox"))
    applets = sorted(set(subprocess.check_output([program, "--list"], text=True).split()) - {"busybox"})
    links = [entry(f"bin/{name}", kind=tarfile.LNKTYPE, link="bin/busybox", mode=0o755) for name in applets]
    return [entry("bin/busybox", program.read_bytes(), mode=0o755), *links, musl_program("musl-resolve")], {"Cmd": ["sh"]}


def metadata():
    """Is not an official image. Its settings reach a service only through a registry."""
    check = {"Test": ["CMD-SHELL", "test -e /tmp/healthy && test $(id -u) = 1234"], "Interval": 500_000_000, "Retries": 1}
    config = {"User": "app", "Healthcheck": check, "StopSignal": "SIGUSR1", "Shell": ["/bin/env", "VIA=image-shell", "sh", "-c"]}
    return account("app", 1234, "home/app"), config


class UncompressedLayout(Layout):
    def blob(self, data, media_type, **more):
        return super().blob(data, media_type.removesuffix("+gzip"), **more)


def write_images(path, busybox_tar):
    layout = UncompressedLayout(path)
    common = [directory("tmp", 0o1777), directory("run"), symlink("var/run", "/run"), symlink("usr/bin/env", "/bin/env")]
    base = layer(common, base=busybox_tar)
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    for image in (postgres, mysql, redis, nginx, node, python, busybox, metadata):
        files, config = image()
        entrypoint = HERE / "entrypoints" / image.__name__
        if entrypoint.exists():
            files.append(entry("usr/local/bin/docker-entrypoint.sh", entrypoint.read_bytes(), mode=0o755))
            config["Entrypoint"] = ["docker-entrypoint.sh"]
        # The root directory of the busybox archive is accessible only to its owner.
        layout.image([base, layer([directory("."), *files])], env=[PATH], arch=architecture, tag=image.__name__, packed=bytes, run=config)


if __name__ == "__main__":
    write_images(*sys.argv[1:])
