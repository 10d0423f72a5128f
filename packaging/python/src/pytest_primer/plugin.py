"""Fixtures and hooks. pytest loads this module through the wheel's entry point."""

from collections.abc import Generator, Iterator

import pytest

from ._broker import Broker
from ._limits import REPORT_LINES_MAX, WAIT_S_DEFAULT


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("mqtt_timeout", "Default timeout in seconds for mqtt_broker waits", default=str(WAIT_S_DEFAULT))


@pytest.fixture
def mqtt_broker_config() -> str:
    """Contents of primer.toml for `mqtt_broker`. Override or parametrize this fixture."""
    return ""


@pytest.fixture
def mqtt_broker(mqtt_broker_config: str, pytestconfig: pytest.Config) -> Iterator[Broker]:
    """A new MQTT broker on a free port, which records packets and can inject faults."""
    with Broker(mqtt_broker_config, timeout=float(pytestconfig.getini("mqtt_timeout"))) as broker:
        yield broker


BROKERS = pytest.StashKey[dict[Broker, str]]()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    """Tracks each fixture whose value is a Broker, whatever its name and scope."""
    value = yield
    brokers = request.config.stash.setdefault(BROKERS, {})
    if isinstance(value, Broker) and value not in brokers:
        brokers[value] = request.fixturename or ""
        request.addfinalizer(lambda: brokers.pop(value))
    return value


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the packets and the log of each broker to the report of a failed test."""
    report = yield
    for broker, name in item.config.stash.get(BROKERS, {}).items():
        if report.failed and name in getattr(item, "fixturenames", ()):
            report.sections.append((f"Captured MQTT packets ({name})", broker.report()))
            report.sections.append((f"Captured broker log ({name})", "\n".join(broker.log()[-REPORT_LINES_MAX:])))
    return report
