# `make help` lists the targets.
#
# The binaries are linked statically, so that one file runs on any Linux of the architecture and inside any
# container root. They stay at a fixed address: a program that moves itself writes to a hundred pages before it begins,
# which every start and every fork pays for. A plain `cargo build` gives an ordinary debug build.

TARGET  ?= $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
# sudo hides a rustup toolchain. The test targets then run the calling user's cargo, as that user.
ifneq ($(and $(SUDO_UID),$(filter test% check lint bench,$(MAKECMDGOALS)),$(if $(shell command -v cargo),,missing)),)
export PATH := $(CURDIR)/.ci/sudo:$(PATH)
RUSTC_COMMAND := .ci/sudo/rustc
else
RUSTC_COMMAND := $(if $(shell command -v cargo),rustc)
endif
NATIVE_CPU := $(shell uname -m)
# Under sudo, there may be no Rust, or a rustup without a toolchain. The target is then the one that has been built.
RUST_HOST := $(if $(RUSTC_COMMAND),$(shell $(RUSTC_COMMAND) -vV 2>/dev/null | sed -n 's/^host: //p'))
HOST    := $(or $(RUST_HOST),$(patsubst $(TARGET)/%/release/vagga,%,$(firstword $(wildcard $(TARGET)/$(NATIVE_CPU)-*/release/vagga $(TARGET)/*/release/vagga))))
# `ARCH=arm64` or `ARCH=amd64` on the command line cross-compiles. Other build systems export ARCH, so the environment is ignored.
ifeq ($(origin ARCH),command line)
override ARCH := $(subst aarch64,arm64,$(subst x86_64,amd64,$(ARCH)))
CROSS_CPU := $(filter-out $(NATIVE_CPU),$(subst arm64,aarch64,$(subst amd64,x86_64,$(ARCH))))
endif
# The programs create their own links, man pages and completions. A recipe that runs one must start it with $(EMULATOR).
EMULATOR := $(if $(CROSS_CPU),$(or $(shell command -v qemu-$(CROSS_CPU)-static),qemu-$(CROSS_CPU)))
ifneq ($(CROSS_CPU),)
$(if $(filter arm64 amd64,$(ARCH)),,$(error cannot build for ARCH=$(ARCH); use ARCH=arm64 or ARCH=amd64))
HOST    := $(CROSS_CPU)-unknown-linux-gnu
CROSS_CC ?= $(CROSS_CPU)-linux-gnu-gcc
endif
OUT     := $(TARGET)/$(HOST)/release
STATIC  := RUSTFLAGS="-C target-feature=+crt-static -C relocation-model=static$(if $(CROSS_CPU), -C linker=$(CROSS_CC))"$(if $(CROSS_CPU), TARGET_CC=$(CROSS_CC))
CARGO   := $(STATIC) cargo build --release --locked --target $(HOST) --package orchestration --no-default-features
# The unit tests and the programs of `make test` share this unoptimized, incremental build.
DEBUG_OUT   := $(TARGET)/$(HOST)/debug
# With COMPILE_WITH_CLIPPY=yes, Clippy is the compiler of that build, so that `make check` need not analyze the source again.
DEBUG_CARGO := $(STATIC) $(if $(COMPILE_WITH_CLIPPY),RUSTC_WORKSPACE_WRAPPER=clippy-driver )cargo
DEBUG_BUILD := $(DEBUG_CARGO) build --locked --target $(HOST) --workspace --features "test-tools wasm"
TOOLS   := vagga lithos cantal verwalter
# Other names of verwalter.
LINKS   := ctl render plan simulate
# Programs with a manual page and completion; those of lithos come from `lithos --link`.
CLUSTER := cantal-agent cantal verwalter $(LINKS:%=verwalter_%)
SERVICES := lithos cantal verwalter
UNITS   := $(SERVICES) verwalter-network
PREFIX  ?= /usr/local
DESTDIR ?=
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)

.PHONY: deb-files dist dist-files install-docs install-files install-systemd install-sysv install-openrc
.PHONY: clippy doc-tests lint all build debug test-executables $(TOOLS) links prepare newest demo demo-lithos demo-cluster demo-scheduler bench doc docs install uninstall deb clean
.PHONY: test check test-system test-long test-release test-rust test-bats test-vm test-arm

all: build

define HELP
Build and install
  make                   Build the optimized programs; WASM=yes adds WebAssembly schedulers
  make TOOL              Build only vagga, lithos, cantal or verwalter
  make debug             Build the unoptimized programs of `make test`
  make install           Install the programs below PREFIX (/usr/local)
  make uninstall         Remove that installation
  make deb               Pack a Debian package; ARCH=arm64 cross-compiles
  make dist              Pack a release archive; ARCH=arm64 cross-compiles
  make clean             Remove the target directory

Demos
  make demo              Run a web application with PostgreSQL under vagga
  make demo-lithos       Run an application under lithos (needs root)
  make demo-cluster      Deploy an application to three simulated servers (needs root)
  make demo-scheduler    Run a cluster with a custom scheduler (needs root)

Test
  make test              Run the unit tests and the main paths
  make check             Run the linters and type checkers
  make test-system       Run the users' journeys, with clusters and real services
  make test-long         Run the other tests, which CI omits
  make test-release      Run the soak tests, fuzzing and emulated servers
  make test-rust         Run only the unit tests
  make test-bats         Run only the shell tests of `make test`
  make test-vm           Run only the tests in virtual machines
  make test-arm          Run all tools on emulated arm64
  make lint              Run only the linters of shell, Python, JavaScript and Lua
  make newest            Check the build with the newest permitted dependencies
  make bench             Compare the performance with other tools

Documentation
  make docs              Build the manual as a searchable site
  make doc               Build the API documentation of the crates
endef

.PHONY: help
help:
	@:$(info $(HELP))

.PHONY: cross-tools
cross-tools:
	@[ -z "$(CROSS_CPU)" ] || packaging/check-cross-tools "$(ARCH)" "$(HOST)" "$(CROSS_CC)" "$(EMULATOR)"

.PHONY: toolchain
toolchain: $(if $(CROSS_CPU),cross-tools)
	@packaging/check-toolchain $(CROSS_CC)

build debug $(TOOLS): toolchain

# One build for all tools compiles once what they share. With them comes the small program that only tests use, so that
# `make test-system` need not build again.
ALL     := $(TOOLS) test-tools
# `make WASM=yes`: with schedulers in WebAssembly.
WASM    ?=
MORE    := $(if $(WASM),wasm)

build:
	$(CARGO) --features "$(ALL) $(MORE)"
	@$(MAKE) --no-print-directory links
	@rm -f $(OUT)/.built && touch $(OUT)/.built

# Each tool is a feature of the package with programs of its own, and is compiled without what the others need. `make vagga ALONE=`
# compiles all of them: it is no second build where `make` follows.
ALONE   ?= yes

$(TOOLS):
	$(CARGO) --features "$(if $(ALONE),$@,$(ALL)) $(MORE)"
	@$(MAKE) --no-print-directory links

debug:
	$(DEBUG_BUILD)
	@$(MAKE) --no-print-directory links OUT=$(DEBUG_OUT)

# Builds the Rust tests, and prints Cargo's messages, in which .ci/test finds the executables.
test-executables:
	@$(DEBUG_BUILD) --tests --message-format json-render-diagnostics

# With the flags of `make debug`, Clippy reuses the C libraries that it has compiled.
clippy:
ifdef COMPILE_WITH_CLIPPY
	CARGO_BUILD_WARNINGS=deny $(DEBUG_BUILD) --tests --keep-going
else
	$(STATIC) cargo clippy --locked --target $(HOST) --workspace --all-targets --features "test-tools wasm" -- -D warnings
endif

# These flags also let the examples in doc comments reuse the crates of `make debug`. rustdoc links them, and ignores RUSTFLAGS.
doc-tests:
	$(STATIC) $(subst RUSTFLAGS,RUSTDOCFLAGS,$(STATIC)) cargo test --locked --target $(HOST) --workspace --features "test-tools wasm" --doc

# The other names of the programs that are there.
links:
	@[ ! -x $(OUT)/lithos ] || $(EMULATOR) $(OUT)/lithos --link >/dev/null
	@[ ! -x $(OUT)/cantal-agent ] || ln -f $(OUT)/cantal-agent $(OUT)/cantal
	@[ ! -x $(OUT)/verwalter ] || for name in $(LINKS); do ln -f $(OUT)/verwalter $(OUT)/verwalter_$$name; done

prepare:
	@command -v cargo >/dev/null || { echo "make: cannot find cargo; install Rust 1.100 or newer" >&2; exit 1; }
	@.ci/prepare $(NEEDS)

# The test tiers. CONTRIBUTING.md describes them, and .ci/test runs their stages.
RUN_TESTS = VAGGA_BIN=$(abspath $(OUT)) CARGO_TARGET_DIR=$(abspath $(TARGET)) .ci/test

test: NEEDS = test
test test-bats: OUT := $(DEBUG_OUT)
test: prepare
	@$(RUN_TESTS) quick

check lint: NEEDS = check
check: prepare
	@$(RUN_TESTS) check

test-system test-long: NEEDS = system
test-release: NEEDS = system arm
test-system test-long test-release: test-%: prepare build
	@$(RUN_TESTS) $*

# Single stages of the tiers.
lint: prepare
	@$(RUN_TESTS) lint

test-rust:
	@$(RUN_TESTS) unit

test-bats: debug
	@VAGGA_BIN=$(abspath $(OUT)) bats/run --tier quick

# Tests cgroup v2 and lithos_tree as PID 1 in emulated virtual machines. The emulator and the kernel are Debian packages, which are
# unpacked into the cache and not installed.
test-vm: build
	@$(RUN_TESTS) vm

# Cross-compiles the release archive, and runs a smoke test of its programs on an emulated arm64 machine with 16 kB pages.
test-arm: NEEDS = arm
test-arm: prepare
	@$(MAKE) --no-print-directory cross-tools ARCH=arm64
	@$(RUN_TESTS) arm

# With the newest versions that Cargo.toml permits, which whoever installs without --locked gets.
newest:
	@rm -rf $(TARGET)/newest && mkdir -p $(TARGET)/newest && cp -r Cargo.toml src tests assets packaging $(TARGET)/newest
	cd $(TARGET)/newest && cargo check --target-dir .

# They build what they need and show one line of progress; Ctrl-C ends them without an error.
demo demo-lithos demo-cluster demo-scheduler: export DEMO_LOG = $(abspath $(TARGET))/$@.log
# What `make` has built is not built again.
demo demo-lithos: export ALONE = $(if $(wildcard $(OUT)/verwalter),,yes)
demo demo-lithos demo-cluster demo-scheduler:
	@mkdir -p $(TARGET) && : >$(DEMO_LOG)
	+@MAKE="$(MAKE)" PATH="$(abspath $(OUT)):$$PATH" exec examples/$@

bench: NEEDS = bench
bench: prepare build
	@VAGGA_BIN=$(abspath $(OUT)) benches/run

# The manual as a searchable site, with the man pages of the programs in DOCS_PROGRAMS. By default, it builds unoptimized ones.
docs: $(if $(DOCS_PROGRAMS),,debug)
	@command -v mdbook >/dev/null || { echo "make docs: cannot find mdbook; install it with: cargo install --locked mdbook" >&2; exit 1; }
	packaging/build-site $(or $(DOCS_PROGRAMS),$(DEBUG_OUT)) $(abspath $(TARGET))/book
	@echo "Open $(abspath $(TARGET))/book/index.html"

# The API documentation of the crates, for contributors.
doc: export RUSTDOCFLAGS = -D warnings
doc:
	cargo doc --locked --no-deps --workspace --features "test-tools wasm" --document-private-items

# The scripts and default files that adapt a host to an installation.
HOST_DATA = $(DESTDIR)$(PREFIX)/share/orchestration

# Root has another toolchain than the user who ran `make`, or none, so it must not compile the same source again.
SKIPS_BUILD = $(and $(or $(SUDO_UID),$(if $(RUST_HOST),,no-rust)),$(wildcard $(OUT)/$(if $(filter build,$(BUILD_GOALS)),verwalter,lithos)))
BUILD_GOALS = build
CHANGED_SOURCE = $(shell find src Cargo.toml Cargo.lock -type f -newer $(OUT)/.built 2>/dev/null | head -n 1)

.PHONY: built
built:
	@$(if $(and $(SKIPS_BUILD),$(if $(CHANGED_SOURCE),,current)),:,$(MAKE) --no-print-directory $(BUILD_GOALS))

install: built
	@$(if $(DESTDIR),,packaging/prepare-upgrade $(PREFIX))
	@$(MAKE) --silent install-files
	@$(if $(DESTDIR),,$(HOST_DATA)/configure-host install)
	@echo "installed in $(DESTDIR)$(PREFIX)"
	@$(if $(DESTDIR),,$(PREFIX)/bin/vagga _doctor --packages || true)

# Copies what is built; `INIT` names the service files: any of systemd, sysv, openrc (the last two share a place).
INIT   ?= systemd
AT      = sed 's|@BINDIR@|$(PREFIX)/bin|'

install-files:
	install -D -m 755 $(OUT)/vagga $(DESTDIR)$(PREFIX)/bin/vagga
	install -d $(DESTDIR)$(PREFIX)/share/man/man1 \
	    $(DESTDIR)$(PREFIX)/share/bash-completion/completions \
	    $(DESTDIR)$(PREFIX)/share/zsh/site-functions \
	    $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d
	$(EMULATOR) $(OUT)/vagga _man > $(DESTDIR)$(PREFIX)/share/man/man1/vagga.1
	$(EMULATOR) $(OUT)/vagga _completion bash > $(DESTDIR)$(PREFIX)/share/bash-completion/completions/vagga
	$(EMULATOR) $(OUT)/vagga _completion zsh > $(DESTDIR)$(PREFIX)/share/zsh/site-functions/_vagga
	$(EMULATOR) $(OUT)/vagga _completion fish > $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/vagga.fish
	install -m 755 $(OUT)/lithos $(CLUSTER:%=$(OUT)/%) $(DESTDIR)$(PREFIX)/bin/
	ln -f $(DESTDIR)$(PREFIX)/bin/cantal-agent $(DESTDIR)$(PREFIX)/bin/cantal
	for name in $(LINKS); do ln -f $(DESTDIR)$(PREFIX)/bin/verwalter $(DESTDIR)$(PREFIX)/bin/verwalter_$$name; done
	bin=$(DESTDIR)$(PREFIX)/bin; share=$(DESTDIR)$(PREFIX)/share; \
	for tool in lithos $$($(EMULATOR) $$bin/lithos --link) $(CLUSTER); do \
	    page=$$($(EMULATOR) $$bin/$$tool --man-page) && \
	    section=$$(printf '%s\n' "$$page" | sed -n '1s/^.TH [^ ]* \([0-9]\) .*/\1/p') && \
	    install -d $$share/man/man$$section && printf '%s\n' "$$page" > $$share/man/man$$section/$$tool.$$section && \
	    $(EMULATOR) $$bin/$$tool --completion bash > $$share/bash-completion/completions/$$tool && \
	    $(EMULATOR) $$bin/$$tool --completion zsh > $$share/zsh/site-functions/_$$tool && \
	    $(EMULATOR) $$bin/$$tool --completion fish > $$share/fish/vendor_completions.d/$$tool.fish || exit 1; \
	done
	install -D -m 755 -t $(HOST_DATA) packaging/configure-host packaging/restart-daemons
	install -m 644 -t $(HOST_DATA) packaging/master.yaml packaging/lithos.needrestart packaging/vagga.apparmor packaging/lithos.apparmor
	$(foreach init,$(INIT),$(MAKE) --no-print-directory install-$(init) &&) true

# What `make install` with the same PREFIX has made.
uninstall:
	$(if $(DESTDIR),,[ ! -x $(HOST_DATA)/configure-host ] || $(HOST_DATA)/configure-host uninstall)
	for tool in vagga lithos $$($(DESTDIR)$(PREFIX)/bin/lithos --link) $(CLUSTER); do \
	    rm -f $(DESTDIR)$(PREFIX)/bin/$$tool $(DESTDIR)$(PREFIX)/share/man/man[18]/$$tool.[18] \
	        $(DESTDIR)$(PREFIX)/share/bash-completion/completions/$$tool $(DESTDIR)$(PREFIX)/share/zsh/site-functions/_$$tool \
	        $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/$$tool.fish; \
	done
	rm -f $(UNITS:%=$(DESTDIR)$(PREFIX)/lib/systemd/system/%.service)
	rm -rf $(HOST_DATA)
	$(if $(DESTDIR),rm -f $(DESTDIR)$(NEEDRESTART))

# needrestart reads only this directory. Without DESTDIR, configure-host installs the file.
NEEDRESTART = /etc/needrestart/conf.d/lithos.conf

install-systemd:
	install -d $(DESTDIR)$(PREFIX)/lib/systemd/system
	for name in $(UNITS); do $(AT) packaging/$$name.service > $(DESTDIR)$(PREFIX)/lib/systemd/system/$$name.service || exit 1; done
	$(if $(DESTDIR),install -D -m 644 packaging/lithos.needrestart $(DESTDIR)$(NEEDRESTART))

install-sysv install-openrc: install-%:
	install -d $(DESTDIR)/etc/init.d
	for name in $(SERVICES); do \
	    $(AT) packaging/$$name.$* > $(DESTDIR)/etc/init.d/$$name && chmod 755 $(DESTDIR)/etc/init.d/$$name || exit 1; \
	done

# Installs the README, the changelog, the licenses, the list of libraries and the Markdown manual into the directory DOC.
DOC     ?= $(DESTDIR)$(PREFIX)/share/doc/orchestration

install-docs:
	install -D -m 644 -t $(DOC) README.md CHANGELOG.md CONTRIBUTING.md ARCHITECTURE.md SECURITY.md LICENSE-* Cargo.toml
	find docs -type f | while read -r file; do install -D -m 644 "$$file" "$(DOC)/$$file" || exit 1; done

# For a release page: all programs with their manual pages and completion, and a script that installs them. `install.sh` tells the service
# files where. The same programs give the same bytes.
DIST    ?= $(TARGET)/dist
ZIP     ?= gzip -9n
RELEASE := orchestration-$(VERSION)-$(firstword $(subst -, ,$(HOST)))-linux
EPOCH   := $(or $(SOURCE_DATE_EPOCH),$(shell git log -1 --format=%ct 2>/dev/null),0)

dist deb: build
	@$(MAKE) --no-print-directory $@-files

dist-files:
	rm -rf $(DIST)/orchestration-*
	$(MAKE) install-files install-docs DESTDIR=$(abspath $(DIST))/$(RELEASE) PREFIX= AT=cat INIT=systemd
	rm -r $(DIST)/$(RELEASE)/etc
	install -m 755 packaging/install.sh packaging/prepare-upgrade $(DIST)/$(RELEASE)
	tar -C $(DIST) --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime=@$(EPOCH) -c $(RELEASE) | \
	    $(ZIP) > $(DIST)/$(RELEASE).tar.gz
	rm -r $(DIST)/$(RELEASE)
	cd $(DIST) && sha256sum $(RELEASE).tar.gz > $(RELEASE).tar.gz.sha256
	@ls -sh $(DIST)/orchestration-*

# A Debian package of the static binaries. It depends on the packages that `vagga up` needs for a Compose project.
ARCH    := $(shell dpkg --print-architecture 2>/dev/null)
PACK    ?= xz
STAGE   ?= $(TARGET)/deb
DEB     ?= $(TARGET)/orchestration_$(VERSION)_$(ARCH).deb
MAINTAINER = $(or $(shell git log -1 --format='%an <%ae>' 2>/dev/null),orchestration <root@localhost>)

define CONTROL
Package: orchestration
Version: $(VERSION)
Architecture: $(ARCH)
Maintainer: $(MAINTAINER)
Section: admin
Priority: optional
Depends: uidmap, slirp4netns | passt, ca-certificates
Recommends: git, openssh-client, gpgv | sqv, curl
Description: containers for development and production
 vagga builds rootless development containers from a project's vagga.yaml and
 runs commands in them, without a daemon.
 .
 lithos supervises containers in production and enforces the limits that the
 operator sets.
 .
 cantal collects metrics and discovers the nodes of a cluster. verwalter
 schedules and deploys applications on those nodes.
 .
 The services are installed but not enabled.
endef
export CONTROL

define DEBIAN_CHANGELOG
orchestration ($(VERSION)) unstable; urgency=medium

  * The changes are listed in CHANGELOG.md.

 -- $(MAINTAINER)  $(shell date -u -R -d @$(EPOCH))
endef
export DEBIAN_CHANGELOG

# Packs what is built.
deb-files:
	@command -v dpkg-deb >/dev/null || { echo "make deb: needs dpkg-deb (package dpkg)" >&2; exit 1; }
	rm -rf $(STAGE)
	$(MAKE) install-files DESTDIR=$(abspath $(STAGE)) PREFIX=/usr INIT="systemd sysv"
	gzip -9n $(STAGE)/usr/share/man/man[18]/*.[18]
	install -D -m 644 packaging/master.yaml $(STAGE)/etc/lithos/master.yaml
	install -d $(STAGE)/etc/lithos/sandboxes $(STAGE)/etc/lithos/processes
	install -d $(STAGE)/usr/share/doc/orchestration/examples
	for name in $(SERVICES); do \
	    sed 's|@BINDIR@|/usr/bin|' packaging/$$name.openrc > $(STAGE)/usr/share/doc/orchestration/examples/$$name.openrc || exit 1; \
	done
	$(MAKE) install-docs DOC=$(abspath $(STAGE))/usr/share/doc/orchestration
	install -m 644 packaging/debian/copyright $(STAGE)/usr/share/doc/orchestration/
	printf '%s\n' "$$DEBIAN_CHANGELOG" | gzip -9n > $(STAGE)/usr/share/doc/orchestration/changelog.gz
	install -D -m 644 packaging/debian/lintian-overrides $(STAGE)/usr/share/lintian/overrides/orchestration
	chmod -R u=rwX,go=rX $(STAGE)
	install -d $(STAGE)/DEBIAN
	printf '%s\n' "$$CONTROL" "Installed-Size: $$(du -sk --apparent-size $(STAGE) | cut -f 1)" > $(STAGE)/DEBIAN/control
	cd $(STAGE) && find usr -type f | LC_ALL=C sort | xargs md5sum > DEBIAN/md5sums && chmod 644 DEBIAN/*
	printf '%s\n' $(SERVICES:%=/etc/init.d/%) /etc/lithos/master.yaml $(NEEDRESTART) > $(STAGE)/DEBIAN/conffiles
	install -m 755 -t $(STAGE)/DEBIAN packaging/debian/postinst packaging/debian/prerm packaging/debian/postrm
	install -m 755 packaging/prepare-upgrade $(STAGE)/DEBIAN/preinst
	dpkg-deb --root-owner-group -Z$(PACK) --build $(STAGE) $(DEB)

clean:
	cargo clean
