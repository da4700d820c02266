"""What a release stored: identity, models, keys, tokens, revocations, clients, remembered members."""

import json
import ssl
import tomllib

from harness import poll
from product import Product, ReleasedMember, Request
from report import Report

SERVED = {("add", "1"), ("color", "1"), ("embed", "1"), ("short", "1"), ("vibration", "1"), ("vibration", "3")}


def check_settings(report: Report, product: Product) -> None:
    outcome = product.run("config", "check", str(product.settings))
    report.check(outcome.code == 0, "the release's settings are good", outcome.errors)
    now = product.call("config", "show", "-o", "json").json()
    stated = tomllib.loads(product.settings.read_text())
    values = {
        f"{section}.{key}": (setting["value"], key in stated.get(section, {}))
        for section, keys in now.items()
        if isinstance(keys, dict)
        for key, setting in keys.items()
        if key != "data_dir"
    }
    report.seen["answers"]["settings"] = {name: value for name, (value, is_stated) in values.items() if is_stated}
    report.seen["defaults"] = {name: value for name, (value, is_stated) in values.items() if not is_stated}
    if not report.write:
        for name, released in (report.released["answers"]["settings"] | report.released.get("defaults", {})).items():
            value, _ = values.get(name, (None, False))
            report.check_name(value == released, f"the setting {name} is {released!r}", f"it is {value!r}")


def check_identity(report: Report, product: Product, member: ReleasedMember) -> None:
    released = json.loads((product.root / "identity.json").read_text())["identity"]
    now = product.certificate(product.data / "identity")
    report.check(member.address["node"] == released["node"], "the member has its node id", member.address["node"])
    for key in ("cluster", "node", "role", "subject"):
        report.check(now[key] == released[key], f"its identity has the {key} {released[key]}", now[key])
    # It does not answer while it loads its models.
    row = poll(lambda: product.members().get("press"), 60) or {"member": {"cordoned": False}, "state": "unknown"}
    report.check(row["member"].get("cordoned"), "the member is still cordoned", row["state"])
    outcome = product.call("undrain", "press")
    report.check(outcome.code == 0, "`lineside undrain` gives it work again", outcome.errors)
    ready = poll(lambda: member.get("/readyz").status == 200, 60)
    report.check(ready, "it is ready then", member.get("/readyz").body)
    models = product.call("models", "-o", "json").json()
    serving = {(model["name"], model["version"]) for model in models if model["state"] == "READY"}
    report.check(serving >= SERVED, "all models serve", serving)


def check_https(report: Report, product: Product, member: ReleasedMember) -> None:
    context = ssl.create_default_context(cadata=product.call("certs", "ca").out)
    # X509_V_FLAG_NO_CHECK_TIME, which Python does not name: its clock is not lineside's.
    context.verify_flags = ssl.VerifyFlags(context.verify_flags | 0x200000)
    errors: list[OSError] = []

    def answers() -> bool:
        try:
            return member.ask(Request("GET", "/livez"), tls=context).status == 200
        except OSError as error:
            errors.append(error)
            return False

    report.check(poll(answers), "HTTPS is served with the authority's certificate", errors[-1:])


def check_stored(report: Report, product: Product, member: ReleasedMember) -> None:
    """Keys, revocations and clients are as they were, or over where their time is."""
    keys = {key["name"]: key for key in product.call("keys", "list", "-o", "json").json()}
    wanted = 200 if product.clock.now() < keys["year"]["expires"] else 401
    report.check(member.get("/v1/models", key="year").status == wanted, f"the key that lives a year gets a {wanted}")
    issued = {row["name"]: row for row in product.call("certs", "issued", "-o", "json").json()}
    weld = issued.get("weld", {"state": "revoked"})
    report.check(weld["state"] == "revoked", "weld's certificate is revoked, or over", weld)
    trust = product.call("certs", "show", "-o", "json").json()["trust"]
    report.check(trust["revoked_nodes"] == 1, "one node is revoked for good", trust)
    outcome = product.run("members", "--identity", str(product.root / "weld/identity"), "--connect", member.address["members"])
    report.check(outcome.code != 0, "the revoked member is not let in")
    if not product.release.has("0.2.0") and not report.write:
        errors = product.call("models", "push", str(product.data / "models/add"), "--name", "sum").errors
        report.check("node.share" in errors, "a data directory from before model distribution takes no part in it", errors)
    check_clients(report, product, member)


def check_clients(report: Report, product: Product, member: ReleasedMember) -> None:
    infer = ["infer", "add", "-i", "a=[1]", "-i", "b=[2]", "--connect", member.address["members"], "--identity"]
    outcome = product.run(*infer, str(product.root / "client"))
    if product.clock.now() < product.certificate(product.root / "client")["not_after"]:
        report.check(outcome.code == 0 and "3" in outcome.out, "the client's identity is let in", outcome.errors)
    else:
        report.check(outcome.code != 0, "the client's identity is refused: its year is over")
    token = product.call("token", "create", "--role", "client", "-o", "json").json()["token"]
    joined = product.run("certs", "join", token, "--out", str(product.root / "client2"))
    works = joined.code == 0 and product.run(*infer, str(product.root / "client2")).code == 0
    report.check(works, "a new client joins by a token", joined.errors)


def check_remembered(report: Report, product: Product, member: ReleasedMember) -> None:
    """`paint` is found again by what `press` remembers of it alone: no seeds, no mDNS."""
    renew_by_files(report, product)
    with product.node("paint") as paint:
        # At a start, it dials at once.
        member.stop()
        member.start()
        found = poll(lambda: product.members().get("paint", {}).get("state") == "alive")
        report.check(found, "members that were remembered are found again", list(product.members()))
        report.check(paint.stop() == 0, "SIGTERM ends paint with 0")


def renew_by_files(report: Report, product: Product) -> None:
    """The certificate of `paint` may have ended: it is renewed as on a machine that no network reaches."""
    paint, request, answer = (str(product.root / name) for name in ("paint", "request", "answer"))
    node = product.certificate(product.root / "paint/identity")["node"]
    sign = ["certs", "sign", request, "--node", node, "--role", "node", "--name", "paint", "--out", answer]
    for outcome, command in (
        (product.run("certs", "request", "--out", request, "--data-dir", paint), "request"),
        (product.call(*sign), "sign"),
        (product.run("certs", "install", answer, "--data-dir", paint), "install"),
    ):
        report.check(outcome.code == 0, f"`lineside certs {command}` renews paint", outcome.errors)
