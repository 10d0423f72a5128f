"""Checks of the twins with AWS's shadow clients: `aws_shadow_checks.py PORT CHECK THING SECRET`.

Each check is a function of this file; a failed one ends with a traceback and exit code 1.
"""

import json
import queue
import sys

from awscrt import exceptions, mqtt
from awsiot import iotshadow
from AWSIoTPythonSDK.MQTTLib import AWSIoTMQTTShadowClient

WAIT = 10
PORT = int(sys.argv[1])
THING, SECRET = sys.argv[3:5]
QOS = mqtt.QoS.AT_LEAST_ONCE


def connect(secret=SECRET):
    connection = mqtt.Connection(mqtt.Client(), "127.0.0.1", PORT, THING, username=THING, password=secret)
    connection.connect().result(WAIT)
    return connection


class Shadow:
    """The classic or a named shadow, through `IotShadowClient`."""

    def __init__(self, connection, name=None):
        self.client = iotshadow.IotShadowClient(connection)
        self.kind = "named_shadow" if name else "shadow"
        self.names = {"thing_name": THING} | ({"shadow_name": name} if name else {})
        self.answers = queue.Queue()
        for operation in ("get", "update", "delete"):
            for result in ("accepted", "rejected"):
                request = f"{operation}_{self.kind}"
                self.subscribe(f"{request}_{result}", request, self.answers)
        self.deltas, self.documents = self.events("delta_updated"), self.events("updated")

    def request(self, name, **fields):
        return getattr(iotshadow, name.title().replace("_", "") + "Request")(**self.names, **fields)

    def subscribe(self, topic, request, heard):
        subscribe = getattr(self.client, f"subscribe_to_{topic}")
        subscribed, _ = subscribe(self.request(f"{request}_subscription"), QOS, heard.put)
        assert subscribed.result(WAIT) == QOS

    def events(self, name):
        heard = queue.Queue()
        self.subscribe(f"{self.kind}_{name}_events", f"{self.kind}_{name}", heard)
        return heard

    def ask(self, operation, **fields):
        name = f"{operation}_{self.kind}"
        getattr(self.client, f"publish_{name}")(self.request(name, client_token=name, **fields), QOS).result(WAIT)
        answer = self.answers.get(timeout=WAIT)
        assert answer.client_token == name and answer.timestamp, answer
        return answer

    def update(self, version=None, **state):
        return self.ask("update", state=iotshadow.ShadowState(**state), version=version)


def life(shadow):
    assert shadow.ask("get").code == 404

    accepted = shadow.update(desired={"speed": 1200, "valve": "open"})
    assert (accepted.version, accepted.state.desired) == (1, {"speed": 1200, "valve": "open"}), accepted
    assert accepted.metadata.desired["speed"]["timestamp"] > 0, accepted
    delta = shadow.deltas.get(timeout=WAIT)
    assert (delta.version, delta.state) == (1, {"speed": 1200, "valve": "open"}), delta
    assert shadow.documents.get(timeout=WAIT).current.version == 1

    assert shadow.update(reported={"speed": 1200}).version == 2
    documents = shadow.documents.get(timeout=WAIT)
    assert (documents.previous.version, documents.current.state.reported) == (1, {"speed": 1200}), documents
    got = shadow.ask("get")
    assert (got.version, got.state.reported, got.state.delta) == (2, {"speed": 1200}, {"valve": "open"}), got

    assert shadow.update(desired={"valve": None}).version == 3
    got = shadow.ask("get")
    assert (got.state.desired, got.state.delta) == ({"speed": 1200}, None), got

    assert shadow.ask("delete").version == 3
    assert shadow.ask("get").code == 404


def classic_shadow():
    life(Shadow(connect()))


def named_shadow():
    connection = connect()
    classic = Shadow(connection)
    assert classic.update(reported={"firmware": "1.2"}).version == 1
    life(Shadow(connection, "motor"))
    got = classic.ask("get")
    assert (got.version, got.state.reported) == (1, {"firmware": "1.2"}), got


def version_conflict():
    shadow = Shadow(connect())
    assert shadow.update(desired={"speed": 1}).version == 1
    assert shadow.update(version=1, desired={"speed": 2}).version == 2
    assert shadow.update(version=1, desired={"speed": 3}).code == 409
    assert shadow.ask("get").state.desired == {"speed": 2}


def delta_after_return():
    connection = connect()
    Shadow(connection).update(desired={"speed": 900})
    connection.disconnect().result(WAIT)
    shadow = Shadow(connect())
    assert shadow.deltas.get(timeout=WAIT).state == {"speed": 900}


def wrong_secret():
    try:
        connect(SECRET[:10] + SECRET[10:][::-1])
    except exceptions.AwsCrtError:
        return
    raise AssertionError("the broker has accepted a wrong secret")


def old_sdk():
    client = AWSIoTMQTTShadowClient(THING)
    client.configureEndpoint("127.0.0.1", PORT)
    client.configureUsernamePassword(THING, SECRET)
    assert client.connect()
    shadow = client.createShadowHandlerWithName(THING, True)
    answers, deltas = queue.Queue(), queue.Queue()
    shadow.shadowRegisterDeltaCallback(lambda payload, status, token: deltas.put(json.loads(payload)))

    def ask(call, *document):
        call(*map(json.dumps, document), lambda payload, status, token: answers.put((status, payload)), WAIT)
        status, payload = answers.get(timeout=WAIT)
        return status, json.loads(payload)

    # The SDK drops the delta of a version that it has seen accepted, so the wish bypasses the shadow handler.
    wish = json.dumps({"state": {"desired": {"speed": 1200}}})
    client.getMQTTConnection().publish(f"$aws/things/{THING}/shadow/update", wish, 1)
    assert deltas.get(timeout=WAIT)["state"] == {"speed": 1200}

    # The SDK sleeps for two seconds before the first request of each kind.
    status, answer = ask(shadow.shadowUpdate, {"state": {"reported": {"speed": 0}}})
    assert (status, answer["version"]) == ("accepted", 2), answer
    status, answer = ask(shadow.shadowUpdate, {"state": {"desired": {"speed": 1}}, "version": 7})
    assert (status, answer["code"]) == ("rejected", 409), answer
    status, answer = ask(shadow.shadowGet)
    assert (status, answer["state"]["delta"]) == ("accepted", {"speed": 1200}), answer
    assert ask(shadow.shadowDelete)[0] == "accepted"
    client.disconnect()


if __name__ == "__main__":
    globals()[sys.argv[2]]()
