"""Prints the messages of a topic or stream as JSON lines. Needs kafka-python and nats-py.

usage: read.py kafka BROKERS TOPIC | read.py nats URL STREAM
"""

import asyncio
import json
import sys


def show(key: str | None, headers: dict[str, str], value: bytes | None) -> None:
    text = None if value is None else value.decode()
    print(json.dumps({"key": key, "headers": headers, "text": text, "value": json.loads(text or "null")}))


def read_kafka(brokers: str, topic: str) -> None:
    from kafka import KafkaConsumer, TopicPartition  # type: ignore[import-untyped, unused-ignore]

    consumer = KafkaConsumer(bootstrap_servers=brokers.split(","), enable_auto_commit=False)
    partition = TopicPartition(topic, 0)
    consumer.assign([partition])
    consumer.seek(partition, 0)
    end = consumer.end_offsets([partition])[partition]
    while consumer.position(partition) < end:
        for record in consumer.poll(timeout_ms=1000).get(partition, []):
            headers = {name: value.decode() for name, value in record.headers}
            show(record.key and record.key.decode(), headers, record.value)
    consumer.close()


async def read_nats(url: str, stream: str) -> None:
    import nats

    client = await nats.connect(url)
    manager = client.jsm(timeout=60)
    info = await manager.stream_info(stream)
    for seq in range(1, info.state.last_seq + 1):
        message = await manager.get_msg(stream, seq)
        show(message.subject, message.headers or {}, message.data or b"")
    await client.close()


if __name__ == "__main__":
    kind, address, name = sys.argv[1:]
    if kind == "kafka":
        read_kafka(address, name)
    else:
        asyncio.run(read_nats(address, name))
