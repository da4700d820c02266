# Everything that must hold before a commit to main, and what continuous integration runs. Only tracked files count.
[group("check")]
check:
    .ci/cached .ci/check

# `just check`, and then the fault matrices, long runs and packages.
[group("check")]
check-all:
    .ci/cached .ci/check full

# Single suites or tiers of tests/suites, with the builds of `just check`: e.g. `just suites brokers-full netns-faults`.
[group("check")]
suites +names:
    .ci/cached sh -c 'tests/scripts/queue --missing {{names}} && just build && tests/scripts/queue {{names}}'

# All tests that need no extra system package. Their times are in target/test-times afterwards.
[group("check")]
test:
    tests/scripts/timed cargo test --workspace --no-fail-fast

# Suites, or else the Rust tests, beside busy loops and frozen now and then: `just stress [SEED] [SUITE... | FILTER...]`.
[group("check")]
stress *args="": build
    tests/scripts/stress {{args}}

# Builds the product and all Rust tests. `cargo run` and every suite share this build.
[group("build")]
build:
    cargo test --workspace --no-run --quiet

# Builds a release from its commit, for the upgrade tests: e.g. `just build-release 54defd9`.
[group("build")]
build-release commit:
    tests/released/binary --build {{commit}}

# Packages in target/package: archive, .deb, wheel, container images, Compose file, Helm chart and the Python client's wheel.
# Arguments are of deploy/package/build, such as `--machine aarch64`.
[doc("All packages, in target/package. Arguments go to deploy/package/build.")]
[group("build")]
package *args="":
    deploy/package/build {{args}}

# Fetches published models into models/real, a repository to serve (380 MB). Arguments name some of them.
[group("build")]
models *args="":
    "$(tests/python/venv real)/bin/python" -B models/fetch.py {{args}}

# All lints.
[group("lint")]
lint:
    tests/scripts/queue lint

# Checks the formatting.
[group("lint")]
fmt:
    cargo fmt --all --check

# Licences, bans and sources of every dependency.
[group("lint")]
deny:
    tests/scripts/deny bans licenses sources

# Known vulnerabilities of every dependency. Needs the internet, so it is no part of `just check`.
[group("lint")]
audit:
    tests/scripts/deny advisories

# The alert rules, against series that they must and must not fire on. Needs promtool (Debian: prometheus).
[group("lint")]
alerts:
    promtool test rules deploy/config/alerts.test.yml

# Type-checks the fuzz targets. Needs a C++ compiler, and no nightly toolchain.
[group("lint")]
fuzz-check: fuzz-lock
    cargo check --manifest-path tests/fuzz/Cargo.toml --target-dir target/fuzz --quiet

# Type-checks and lints the client for macOS and Windows, with a copy of the toolchain.
[group("lint")]
cross-check:
    tests/platforms/check

# Third-party client libraries from PyPI against a cluster that loses a node. Arguments go to pytest.
[group("suites: clients")]
sdks *args="": build
    tests/sdks/run {{args}}

# The Python client, the QUIC example and the programs of the Rust guide, against a cluster that loses a gateway. Arguments go to pytest.
[group("suites: clients")]
client *args="": build
    tests/client/run {{args}}

# The client's tests and examples for Windows, under Wine against Linux members. Arguments go to pytest.
[group("suites: clients")]
wine *args="": build
    tests/platforms/run {{args}}

# Logins, API keys through the API, uploads and rollbacks by an operator. Arguments go to pytest.
[group("suites: clients")]
access *args="": build
    tests/access/run {{args}}

# Every route and method as another machine and as another client. Needs root. Arguments go to pytest.
[group("suites: clients")]
isolation *args="": build
    tests/isolation/run {{args}}

# The page in Chromium against a cluster of three. Screenshots are in target/page. Arguments go to `node --test`.
[group("suites: clients")]
page *args="": build
    PAGE_FULL=1 tests/page/run {{args}}

# Routes to a second cluster and to a mock; with --all, also to tritonserver and llama.cpp. Other arguments go to pytest.
[group("suites: clients")]
upstreams *args="": build
    tests/upstreams/run {{args}}

# Published models against Python's ONNX Runtime, and small exports against recorded values. Arguments go to pytest.
[group("suites: models")]
real *args="": build
    tests/real/run {{args}}

# Published models as today's exporters write them, against their makers' libraries. Installs PyTorch.
[group("suites: models")]
exports *args="": build
    tests/exports/run {{args}}

# WebAssembly modules, compiled from C: the guide's example, and some that misbehave. Arguments go to pytest.
[group("suites: models")]
wasm *args="": build
    tests/wasm/run {{args}}

# A node that shares its cores and its memory. Arguments go to pytest.
[group("suites: models")]
resources *args="": build
    tests/resources/run {{args}}

# Texts under mixed load for a while: the memory of their member stays flat. The model is smollm2, or the tiny and fast talk.
[group("suites: models")]
long minutes="10" model="smollm2": (models "smollm2")
    LINESIDE_LONG_MINUTES={{minutes}} LINESIDE_LONG_MODEL={{model}} tests/scripts/rust texts_of_all_lengths --ignored --nocapture

# Requests by folders and brokers, with real servers that are killed half way. Arguments go to pytest.
[group("suites: jobs")]
brokers *args="": build
    tests/brokers/run {{args}}

# A camera that overwrites one file five times a second: prints how long stale results stay. 1,000 images take 200 s.
[group("suites: jobs")]
camera images="1000": build
    LINESIDE_CAMERA_IMAGES={{images}} tests/python/pytest brokers -s -k test_folder_camera

# Jobs that survive their machine: members with a NATS cluster, whose machines and servers are killed. Arguments go to pytest.
[group("suites: jobs")]
replication *args="": build
    tests/replication/run {{args}}

# The fairness of the job runner behind a full-size queue.
[group("suites: jobs")]
long-queue jobs="50000":
    LINESIDE_QUEUED_JOBS={{jobs}} tests/scripts/rust long_queue

# Stations with three kinds of PLC and an RTSP stream, while a node is killed and the camera freezes. Arguments go to pytest.
[group("suites: inspection")]
station *args="": build
    LINESIDE_STATION_TRIGGERS=2000 LINESIDE_STATION_PARTS=500 tests/station/run {{args}}

# A station and its standby in network namespaces, while the active member fails. Needs root. Arguments go to pytest.
[group("suites: inspection")]
standby *args="": build
    tests/standby/run {{args}}

# The programs of deploy/plc, scan by scan against stations. Arguments go to pytest.
[group("suites: inspection")]
plc *args="": build
    tests/plc/run {{args}}

# Stations with Aravis's fake GigE Vision camera, as an ordinary user in a network namespace. Arguments go to pytest.
[group("suites: inspection")]
genicam *args="": build
    LINESIDE_STATION_PARTS=500 tests/genicam/run {{args}}

# `lineside records` and `models compare` on real members. Arguments go to pytest.
[group("suites: inspection")]
records *args="": build
    tests/records/run {{args}}

# `lineside models teach`, with a station. Arguments go to pytest.
[group("suites: inspection")]
teach *args="": build
    tests/teach/run {{args}}

# Machines of their own: network namespaces on one bridge. Needs root, iproute2 and nftables. Arguments name a story.
[group("suites: cluster")]
netns *args="": build
    tests/netns/run {{args}}

# Three machines behind keepalived's address, which are stopped, lost and restored. Needs root. Arguments go to pytest.
[group("suites: cluster")]
address *args="": build
    tests/address/run {{args}}

# Small disks, expiring keys and a planned drain, in `status` and a real Prometheus. Arguments go to pytest.
[group("suites: cluster")]
capacity *args="": build
    tests/capacity/run {{args}}

# `export`, `diff` and `apply`, also with kills, and the members' logs. Arguments go to pytest.
[group("suites: cluster")]
operations *args="": build
    tests/operations/run {{args}}

# The manual's examples, on machines in network namespaces. Needs root. Arguments go to pytest.
[group("suites: manual")]
manual *args="": build
    tests/manual/run {{args}}

# The tutorials, from the wheel. Needs root and Chromium. Arguments go to pytest.
[group("suites: manual")]
tutorials *args="": build
    tests/package/run
    tests/manual/run --tutorials {{args}}

# Whole clusters in virtual time, a seed each: as many as you like, e.g. `just simulate 0..100000`.
[group("random tests")]
simulate seeds="0..20000":
    LINESIDE_SIM_SEEDS={{seeds}} tests/scripts/rust simulation::whatever --nocapture
    LINESIDE_SIM_SEEDS={{seeds}} tests/scripts/rust for_a_day_at_most

# One seed of the simulation, with all its events.
[group("random tests")]
simulate-one seed:
    LINESIDE_SIM_SEED={{seed}} tests/scripts/rust simulation::one_seed --nocapture

# A cluster on this machine under load, while members and links fail as a seed says; arguments are of `lineside torture`.
[group("random tests")]
torture minutes="10" *args="":
    cargo build --release -p lineside
    target/release/lineside torture --minutes {{minutes}} {{args}}

# The fuzz targets, a minute each. Needs cargo-fuzz and a nightly toolchain.
[group("random tests")]
fuzz seconds="60": fuzz-lock
    cd tests/fuzz && for target in frame message serve token identity enrolment jsonrpc oip openai upstream prediction model gguf table bmp tool_calls pipeline wasm_result modbus plc camera records; do seeds=seeds/$(echo $target | sed s/serve/frame/); mkdir -p corpus/$target && cargo +nightly fuzz run --fuzz-dir . $target corpus/$target $seeds -- -max_total_time={{seconds}} || exit 1; done

# The fuzz targets are a workspace of their own, with the product's versions of all dependencies.
[private]
fuzz-lock:
    cp Cargo.lock tests/fuzz/Cargo.lock

# What each release stored still opens, and the names and a rolling upgrade of 0.7.0 still work.
[group("release")]
released *args="": build
    tests/released/run {{args}}
    tests/scripts/ignored 'needs released binaries'

# Installs, uses, upgrades and removes the packages, on machines in namespaces with a systemd of their own. Needs root.
[group("release")]
package-test *args="": build
    tests/package/run --all {{args}}

# What needs further builds, for a release: the optimised demo, packages and WebAssembly, ARM, and the instructions per request. Needs valgrind.
[group("release")]
release:
    valgrind --version
    cargo run --release -- demo --exit
    BINARY=target/release/lineside tests/package/run --all
    BINARY=target/release/lineside tests/wasm/run
    BINARY=target/release/lineside tests/containers/run
    tests/builds/run reproducible source arm
    {{ just_executable() }} bench gateway --instructions --check

# Measurements against peers, as ratios: table (all targets in one go; --main for the main ones), matrix, balancing, troubles, latency, links, pipeline, resources, rows, rpc, gateway, forms, engine, hop, generate, station, jobs, copies, failover, upstreams, members, chunks, address, teach, json or start; see docs/reference/benchmarks.md.
[group("measure")]
bench what="table" *args="":
    cargo build --release -p lineside -p lineside-bench --features lineside-bench/tonic-peer
    {{ if what =~ '^(matrix|balancing|troubles|generate|latency|links|pipeline|resources|rows|teach|station)$' { "tests/bench/peers/" + what } else if what =~ '^(upstreams|members|chunks|address|hop)$' { "PYTHONPATH=tests/python python3 -B tests/bench/peers/" + what + ".py target/release/lineside" } else { "target/release/lineside-bench " + what } }} {{args}}

# Where the instructions of a small request go: callgrind's profiles of `up`, a gateway and a node, from a build with symbols.
[group("measure")]
profile dir="target/profile":
    cargo build --release -p lineside -p lineside-bench --features lineside-bench/tonic-peer --config profile.release.package.lineside.strip=false
    target/release/lineside-bench gateway --instructions --keep {{quote(dir)}}

# More and more requests per second, one node killed on each step; arguments are of `lineside bench ladder`.
[group("measure")]
ladder *args="":
    cargo build --release -p lineside
    target/release/lineside bench ladder {{args}}

# Remakes the sample models and checks them; needs a Python with models/requirements.txt installed.
[group("generate")]
sample-models:
    python3 -B models/make.py
    python3 -B models/make.py --check

# Makes the gRPC code, which is committed, out of gateway/grpc/proto/open_inference.proto.
[group("generate")]
grpc-code:
    cargo run --manifest-path gateway/grpc/proto/generate/Cargo.toml --target-dir target/grpc-code

# The screenshots of the tutorials, and README's from the running demo. Needs pngquant.
[group("generate")]
screenshot: tutorials
    for picture in target/manual/*.png; do pngquant --nofs --speed 1 --strip 64 - <$picture >docs/tutorials/$(basename $picture) || exit; done
    node tests/page/screenshot.js
