"""Starts a lineside on the data directory of a release and tells what is no longer as it was; `run` says how."""

import sys
from pathlib import Path

import command_line
import data_directory
import http_api
from product import Product, StartError
from report import Report


def check(report: Report, product: Product, ports: data_directory.RememberedPorts) -> None:
    if product.call("runtime", "show").code != 0:
        outcome = product.call("runtime", "install")
        report.check(outcome.code == 0, "ONNX Runtime can be installed", outcome.errors)
    command_line.check_flags(report, product)
    data_directory.check_settings(report, product)
    press = product.up()
    try:
        data_directory.check_identity(report, product, press)
        data_directory.check_https(report, product, press)
        http_api.check_answers(report, press, product.root)
        http_api.check_metrics(report, press)
        http_api.check_routes(report, press)
        http_api.check_web_socket(report, press)
        http_api.check_grpc(report, press)
        command_line.check_outputs(report, product)
        data_directory.check_stored(report, product, press)
        report.check(press.stop() == 0, "SIGTERM ends it with 0")
    finally:
        press.kill()
    data_directory.check_remembered(report, product, ports)


def main() -> int:
    binary, root, snapshot = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])
    report = Report(snapshot, write="--snapshot" in sys.argv[4:])
    product = Product(binary, root)
    print(f"{product.run('--version').out.strip()} with {root.name}", flush=True)
    ports = data_directory.RememberedPorts(product)
    try:
        check(report, product, ports)
    except StartError as error:
        report.check(False, "lineside starts on the data of the release", error)
    finally:
        ports.close()
    return report.finish(root.name)


if __name__ == "__main__":
    sys.exit(main())
