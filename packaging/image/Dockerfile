# The image that packaging/image/launcher runs. Build it in the root of a checkout:
#
#     docker build -t orchestration -f packaging/image/Dockerfile .
#
# `--build-context archives=DIR` uses the archives of `make dist` in DIR, and compiles nothing.

FROM rust:1.100-trixie AS archives
RUN case $(dpkg --print-architecture) in amd64) other=arm64 ;; *) other=amd64 ;; esac \
    && apt-get update \
    && apt-get install --yes --no-install-recommends "crossbuild-essential-$other" qemu-user \
    && rustup target add x86_64-unknown-linux-gnu aarch64-unknown-linux-gnu
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/source/target --mount=type=cache,target=/usr/local/cargo/registry \
    make dist ARCH=amd64 DIST=/dist/amd64 && make dist ARCH=arm64 DIST=/dist/arm64 && mv /dist/*/*.tar.gz /

FROM debian:trixie-slim
COPY packaging/image/packages /orchestration/
# The launcher mounts a file at /etc/localtime, which would otherwise replace the zone that the link points to.
RUN apt-get update \
    && xargs apt-get install --yes --no-install-recommends </orchestration/packages \
    && rm -rf /var/lib/apt/lists/* /etc/localtime
# As setuid programs, these two would also need SYS_ADMIN.
RUN find /usr -type f -perm /6000 -exec chmod ug-s {} + \
    && setcap cap_setuid=ep /usr/bin/newuidmap cap_setgid=ep /usr/bin/newgidmap
COPY --from=archives /*.tar.gz /orchestration/archives/
COPY --chmod=755 packaging/image/entrypoint packaging/image/credential-helper /orchestration/
COPY --chmod=755 packaging/image/ssh /orchestration/bin/
COPY --chmod=755 packaging/image/launcher /orchestration/launcher/vagga
RUN cd /orchestration \
    && tar -xzf archives/*-"$(uname -m)"-linux.tar.gz --strip-components 1 --wildcards --no-wildcards-match-slash '*/bin' \
    && cp launcher/vagga launcher/verwalter \
    && mkdir -m 1777 data
ENV PATH=/orchestration/bin:/usr/bin:/usr/sbin LANG=C.UTF-8 \
    XDG_DATA_HOME=/orchestration/data/share XDG_CACHE_HOME=/orchestration/data/cache
# Without a command, the image writes the launcher to standard output as a tar archive.
CMD ["tar", "-cC", "/orchestration/launcher", "vagga", "verwalter"]
