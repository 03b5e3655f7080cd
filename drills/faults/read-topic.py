#!/usr/bin/env python3
"""Reads the intake topic with a client that is not ours, and decodes it by docs/reference/deliveries.md alone.

usage: read-topic.py BROKERS TOPIC     (needs the package kafka-python)

Prints a line for each record of a hook: its id, the SHA-256 of its body, partition and position.
Ends with code 1 at the first thing that is not as the page says.
"""

import hashlib
import struct
import sys
import uuid

from kafka import KafkaConsumer, TopicPartition

HEADERS = ["v", "kind", "node", "shard", "seq", "id", "incarnation", "tenant", "source"]
PROBE = HEADERS[:3]
FIXED = struct.Struct("<HBBIQ16sQ16sHHIIIIIIIII")
PARTS = ["tenant", "source", "method", "target", "content type", "dedupe key", "headers", "body"]


def check(holds, what):
    if not holds:
        sys.exit(f"not as documented: {what}")


def envelope(value):
    """The table "Envelope" of the page."""
    check(FIXED.size == 96 and len(value) >= 96, "the fixed part")
    fields = FIXED.unpack_from(value)
    version, verification, flags, _ttl, seq, hook, received_ms, address, _port, headers = fields[:10]
    lengths = fields[10:18]  # The writer id follows; any value is valid.
    check(version == 1 and verification <= 2 and flags <= 1, f"{fields[:3]}")
    check(sum(lengths) + 96 == len(value), "the lengths fill the envelope")
    parts, at = {}, 96
    for name, length in zip(PARTS, lengths):
        parts[name] = value[at : at + length]
        at += length
    block, found = parts["headers"], []
    while block:
        name, content = struct.unpack_from("<II", block)
        found.append((block[8 : 8 + name], block[8 + name : 8 + name + content]))
        block = block[8 + name + content :]
    check(len(found) == headers, "the number of headers")
    check(address[:12] == bytes(10) + b"\xff\xff", "a client on loopback")
    check(received_ms > 1_600_000_000_000, "the time")
    return seq, str(uuid.UUID(bytes=hook)), parts


def hook(record):
    """A line for a record of a hook, nothing for a probe."""
    names = [name.removeprefix("ankusa_intake_") for name, _ in record.headers]
    text = {name: value.decode() for name, (_, value) in zip(names, record.headers)}
    check(text["v"] == "2", "the version")
    check(record.key.decode() == text["node"], "the key is the node")
    if text["kind"] == "probe":
        check(sorted(names) == sorted(PROBE) and not record.value, f"a probe: {record}")
        return None
    if "sinks" in names:
        names.remove("sinks")
        check(all(text["sinks"].split(",")), f"the sinks: {text['sinks']}")
    check(text["kind"] == "hook" and sorted(names) == sorted(HEADERS), f"the headers: {names}")
    seq, hook_id, parts = envelope(record.value)
    check(text["seq"] == str(seq) and text["id"] == hook_id, "headers and envelope agree")
    check(text["source"].encode() == parts["source"], "the source")
    check(text["tenant"].encode() in (parts["tenant"], b"default"), "the tenant")
    check(text["shard"].isdecimal() and text["incarnation"].isdecimal(), "numbers")
    return f"{hook_id} {hashlib.sha256(parts['body']).hexdigest()}"


def main():
    brokers, topic = sys.argv[1:]
    consumer = KafkaConsumer(bootstrap_servers=brokers.split(","), consumer_timeout_ms=20_000)
    numbers = consumer.partitions_for_topic(topic)
    check(numbers, f"no topic {topic}")
    partitions = [TopicPartition(topic, number) for number in numbers]
    ends = consumer.end_offsets(partitions)
    consumer.assign(partitions)
    consumer.seek_to_beginning()
    left = {p for p in partitions if ends[p] > consumer.position(p)}
    while left:
        try:
            record = next(consumer)
        except StopIteration:
            sys.exit(f"nothing came for 20 s; still to read: {left}")
        # The drill's own producer writes records without headers.
        line = hook(record) if record.headers else None
        if line:
            print(line, record.partition, record.offset)
        partition = TopicPartition(record.topic, record.partition)
        if record.offset + 1 >= ends[partition]:
            left.discard(partition)


main()
