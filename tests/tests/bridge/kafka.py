"""Stand-in for Kafka: the mock cluster of librdkafka, with the topics `readings` and `reference` of 6 partitions.
It creates any other topic, except `alarms.unknown` and `alarms.unknown0` to `alarms.unknown5`.

kafka.py                     three brokers; takes the lines "leaders BROKER", "down BROKER" and "up BROKER"
kafka.py CERTIFICATE KEY     one broker, and a front with TLS and SASL, which the mock lacks

Prints the address of the brokers, then that of the front, and "done" after each line. Ends with its input.
"""

import base64
import ctypes
import hashlib
import hmac
import socket
import ssl
import struct
import sys
import threading

PARTITIONS = 6
USER, PASSWORD = b"primer", b"secret"
ITERATIONS = 16  # Kafka's 4,096 take an unoptimised client seconds on a busy machine
HANDSHAKE, VERSIONS, AUTHENTICATE = 17, 18, 36
UNKNOWN_TOPIC, AUTHENTICATION_FAILED = 3, 58


def read_frame(stream):
    return stream.read(struct.unpack(">i", stream.read(4))[0])


def framed(data):
    return struct.pack(">i", len(data)) + data


def plain(message):
    """RFC 4616. Like `scram`, yields each answer, and None for a refusal."""
    yield b"" if message.split(b"\0")[1:] == [USER, PASSWORD] else None


def scram(message, digest):
    """RFC 5802."""
    first = message.split(b",", 2)[2]
    nonce = first.split(b",r=")[1]
    challenge = b"r=" + nonce + b"server,s=" + base64.b64encode(b"salt") + b",i=%d" % ITERATIONS
    last, proof = (yield challenge).split(b",p=")
    salted = hashlib.pbkdf2_hmac(digest, PASSWORD, b"salt", ITERATIONS)
    story = b",".join([first, challenge, last])
    client_key = hmac.digest(salted, b"Client Key", digest)
    signature = hmac.digest(hashlib.new(digest, client_key).digest(), story, digest)
    is_right = base64.b64decode(proof) == bytes(a ^ b for a, b in zip(client_key, signature))
    own = hmac.digest(hmac.digest(salted, b"Server Key", digest), story, digest)
    yield b"v=" + base64.b64encode(own) if is_right else None


def serve(client, broker_port, front_port):
    """Answers the requests of SASL, and passes all others on once the client has logged in."""
    broker = socket.create_connection(("127.0.0.1", broker_port))
    requests, answers = client.makefile("rb"), broker.makefile("rb")
    mechanism, exchange, steps_left = None, None, 1
    while True:
        request = read_frame(requests)
        key, version, correlation, name_length = struct.unpack(">hh4sh", request[:10])
        body = request[10 + name_length :]
        if key == HANDSHAKE:
            mechanism = body[2:].decode()
            steps_left = 1 if mechanism == "PLAIN" else 2
            answer = correlation + struct.pack(">hi", 0, 1) + body
        elif key == AUTHENTICATE:
            if exchange is None:
                digest = "sha" + mechanism[-3:]
                exchange = plain(body[4:]) if mechanism == "PLAIN" else scram(body[4:], digest)
                said = next(exchange)
            else:
                said = exchange.send(body[4:])
            steps_left -= said is not None
            code = AUTHENTICATION_FAILED if said is None else 0
            answer = correlation + struct.pack(">hh", code, -1) + framed(said or b"")
        elif key == VERSIONS or steps_left == 0:
            broker.sendall(framed(request))
            answer = read_frame(answers)
            if key == VERSIONS and version < 3:
                count = struct.unpack(">i", answer[6:10])[0]
                answer = answer[:6] + struct.pack(">i6h", count + 2, HANDSHAKE, 0, 1, AUTHENTICATE, 0, 0) + answer[10:]
            address = b"127.0.0.1" + struct.pack(">i", broker_port)
            answer = answer.replace(address, b"localhost" + struct.pack(">i", front_port))
        else:
            return
        client.sendall(framed(answer))


def open_front(broker_port, certificate, key):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]

    def handle(client):
        try:
            with context.wrap_socket(client, server_side=True) as secured:
                serve(secured, broker_port, port)
        except (OSError, struct.error):
            pass  # the client has left

    def accept():
        while True:
            threading.Thread(target=handle, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return port


def main():
    library = ctypes.CDLL("librdkafka.so.1")
    library.rd_kafka_new.restype = library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
    library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
    handle = ctypes.c_void_p(library.rd_kafka_new(0, None, ctypes.create_string_buffer(512), 512))
    brokers = 1 if sys.argv[1:] else 3
    cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(handle, brokers))
    for topic in (b"readings", b"reference"):
        library.rd_kafka_mock_topic_create(cluster, topic, PARTITIONS, brokers)
    for suffix in ("", *range(6)):
        library.rd_kafka_mock_topic_set_error(cluster, f"alarms.unknown{suffix}".encode(), UNKNOWN_TOPIC)
    addresses = library.rd_kafka_mock_cluster_bootstraps(cluster).decode()
    print(addresses, flush=True)
    if sys.argv[1:]:
        print("localhost:%d" % open_front(int(addresses.split(":")[1]), *sys.argv[1:]), flush=True)
    for line in sys.stdin:
        word, broker = line.split()
        if word == "leaders":
            for partition in range(PARTITIONS):
                library.rd_kafka_mock_partition_set_leader(cluster, b"readings", partition, int(broker))
        else:
            getattr(library, "rd_kafka_mock_broker_set_" + word)(cluster, int(broker))
        print("done", flush=True)


main()
