"""Third-party clients for the tests of queue sinks. Prints the function's result as JSON.

usage: clients.py FUNCTION JSON_ARGUMENTS
"""

import base64
import hashlib
import json
import os
import sys
import threading
import time
from urllib.parse import parse_qsl
from urllib.request import Request, urlopen

TOPIC, SUBSCRIPTION = "projects/p/topics/hooks", "projects/p/subscriptions/all"
QUEUE = "http://127.0.0.1/default/s/out0"


def message(key, headers, value):
    return {"key": key, "headers": dict(headers), "value": json.loads(value)}


def aws(address, login, service="sqs", ca=None):
    import boto3

    url = address if "://" in address else f"http://{address}"
    keys = {"aws_access_key_id": login[0], "aws_secret_access_key": login[1]}
    return boto3.client(service, endpoint_url=url, region_name="us-east-1", verify=ca, **keys)


def moto_login(address):
    """Creates an access key, and makes moto check all further signatures."""
    iam = aws(address, ["id", "secret"], "iam")
    iam.create_user(UserName="app")
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}
    iam.put_user_policy(UserName="app", PolicyName="all", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName="app")["AccessKey"]
    urlopen(Request(f"http://{address}/moto-api/reset-auth", b"0", {"content-type": "text/plain"})).read()
    return key["AccessKeyId"], key["SecretAccessKey"]


def sqs_create(address, login, name):
    attributes = {"FifoQueue": "true"} if name.endswith(".fifo") else {"MaximumMessageSize": "10000"}
    return aws(address, login).create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]


def sqs_read(address, login, url):
    sqs, found = aws(address, login), []
    options = {"MaxNumberOfMessages": 10, "AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
    while batch := sqs.receive_message(QueueUrl=url, **options).get("Messages"):
        for item in batch:
            headers = {name: value["StringValue"] for name, value in item["MessageAttributes"].items()}
            found.append(message(item["Attributes"].get("MessageGroupId"), headers, item["Body"]))
            sqs.delete_message(QueueUrl=url, ReceiptHandle=item["ReceiptHandle"])
    return found


def sign_again(head, body, key_id, secret):
    """The Authorization header that botocore gives a request."""
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    first, *lines = head.strip().splitlines()
    method, target, _ = first.split()
    headers = dict(line.split(": ", 1) for line in lines if line.startswith(("host", "x-amz-")))
    assert headers["x-amz-content-sha256"] == hashlib.sha256(body.encode()).hexdigest()
    request = AWSRequest(method, f"http://{headers['host']}{target}", headers, body.encode())
    request.context["timestamp"] = headers["x-amz-date"]
    auth = SigV4Auth(Credentials(key_id, secret), "lambda", "eu-west-1")
    signature = auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request)
    return f"AWS4-HMAC-SHA256 Credential={auth.scope(request)}, SignedHeaders={';'.join(sorted(headers))}, Signature={signature}"


def amqp(port):
    import pika

    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port))


def amqp_bind(port, name, key, arguments):
    with amqp(port) as connection:
        channel = connection.channel()
        channel.exchange_declare(name, "topic", durable=True)
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, name, key)


def amqp_read(port, name):
    with amqp(port) as connection:
        channel, found = connection.channel(), []
        for method, properties, body in iter(lambda: channel.basic_get(name, auto_ack=True), (None, None, None)):
            assert (properties.delivery_mode, properties.content_type) == (2, "application/json")
            assert properties.message_id == properties.headers["ankusa_id"]
            found.append(message(method.routing_key, properties.headers, body))
        return found


def pubsub(address):
    os.environ["PUBSUB_EMULATOR_HOST"] = address
    from google.auth.credentials import AnonymousCredentials
    from google.cloud.pubsub_v1 import PublisherClient, SubscriberClient

    return [kind(credentials=AnonymousCredentials()) for kind in (PublisherClient, SubscriberClient)]


def pubsub_create(address):
    publisher, subscriber = pubsub(address)
    publisher.create_topic(name=TOPIC)
    subscriber.create_subscription(name=SUBSCRIPTION, topic=TOPIC)


def pubsub_read(address):
    received = pubsub(address)[1].pull(subscription=SUBSCRIPTION, max_messages=1000).received_messages
    return [message(item.message.ordering_key, item.message.attributes, item.message.data) for item in received]


def google_grants(key, forms):
    """Verifies token requests with Google's library, and returns what they ask for."""
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
    from google.auth import jwt

    public = load_pem_private_key(key["private_key"].encode(), None).public_key()
    pem, claims = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo), dict[str, str]()
    for form in (dict(parse_qsl(text)) for text in forms):
        assert form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        claims |= jwt.decode(form["assertion"], pem, audience=key["token_uri"])
        assert claims["iss"] == key["client_email"]
    return {name: claims[name] for name in ("scope", "target_audience")}


def entries(messages, **more):
    return [{"Id": str(n), "ReceiptHandle": item["ReceiptHandle"], **more} for n, item in enumerate(messages)]


def error_of(action, **fields):
    from botocore.exceptions import ClientError

    try:
        action(**fields)
    except ClientError as error:
        return error.response["Error"]["Code"]


def receive(sqs, url=QUEUE, **options):
    defaults = {"WaitTimeSeconds": 20, "MaxNumberOfMessages": 10, "VisibilityTimeout": 600}
    return sqs.receive_message(QueueUrl=url, **defaults | options).get("Messages", [])


def pull_hold(address, secret):
    """Leases as many messages as the node gives."""
    sqs = aws(address, ["app", secret])
    count = len(receive(sqs))
    while more := receive(sqs, WaitTimeSeconds=2):
        count += len(more)
    return count


def pull_all(first_url, second_url, secret, count, ca):
    """Receives `count` hooks at one URL, and extends and deletes them at another. Returns their sorted IDs."""
    (first, second), ids = [aws(url, ["app", secret], ca=ca) for url in (first_url, second_url)], set[str]()
    while int(first.get_queue_attributes(QueueUrl=QUEUE)["Attributes"]["ApproximateNumberOfMessages"]) != count:
        time.sleep(0.1)
    while len(ids) < count:
        # The messages of two receives can be of different nodes.
        batch = receive(first, MaxNumberOfMessages=2) + receive(first, MaxNumberOfMessages=2, WaitTimeSeconds=0)
        one = {"QueueUrl": QUEUE, "ReceiptHandle": batch[0]["ReceiptHandle"]}
        second.change_message_visibility(**one, VisibilityTimeout=700)
        assert len(second.delete_message_batch(QueueUrl=QUEUE, Entries=entries(batch))["Successful"]) == len(batch)
        second.delete_message(**one)
        ids |= {json.loads(item["Body"])["id"] for item in batch}
    return sorted(ids)


def lease_script(address: str, secret: str, path: str, ingest: str | None) -> dict[str, object]:
    """The result of each step. Without `ingest`, messages are sent with SendMessage."""
    sqs, url, seen = aws(address, ["app", secret]), f"http://{address}/000000000000/{path}", dict[str, object]()

    def take(seconds: int) -> dict[str, str]:
        if ingest:
            urlopen(f"http://{ingest}/webhooks/s", b"{}").read()
        else:
            sqs.send_message(QueueUrl=url, MessageBody="{}")
        [item] = receive(sqs, url, VisibilityTimeout=seconds)
        return dict(item)

    def delete(item: dict[str, str]) -> object:
        return error_of(sqs.delete_message, QueueUrl=url, ReceiptHandle=item["ReceiptHandle"])

    def change(item: dict[str, str], seconds: int) -> object:
        return error_of(sqs.change_message_visibility, QueueUrl=url, ReceiptHandle=item["ReceiptHandle"], VisibilityTimeout=seconds)

    def visible() -> int:
        return len(receive(sqs, url, WaitTimeSeconds=1))

    item = take(1)
    time.sleep(2)
    seen["late delete"] = delete(item), visible()
    seen["repeated delete"] = delete(item)
    seen["change after delete"] = change(item, 5)
    seen["invalid receipt"] = delete({"ReceiptHandle": "x"}), change({"ReceiptHandle": "x"}, 5)

    old = take(1)
    time.sleep(2)
    seen["late change"] = change(old, 600), visible()
    seen["return"] = change(old, 0)
    [new] = receive(sqs, url, AttributeNames=["All"])
    same = [new[name] == old[name] for name in ("MessageId", "ReceiptHandle")]
    seen["second receive"] = same, new["Attributes"]["ApproximateReceiveCount"]
    seen["change with older receipt"] = change(old, 600)
    seen["delete with older receipt"] = delete(old)
    seen["delete with newest receipt"] = delete(new), visible()

    held = [take(600) for _ in range(10)]
    seen["postpone"] = list({change(item, 3600) for item in held}), len({item["MessageId"] for item in held})
    seen["receive past postponed"] = delete(take(600)), visible()
    # The counts are approximate, so they can still include the deleted message.
    for _ in range(300):
        attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        seen["counts"] = counts = [int(attributes[f"ApproximateNumberOfMessages{name}"]) for name in ("", "NotVisible", "Delayed")]
        if sum(counts) == len(held):
            break
        time.sleep(0.1)
    seen["shorten"] = change(held[0], 1), [item["MessageId"] for item in receive(sqs, url)] == [held[0]["MessageId"]]
    batch = sqs.delete_message_batch(QueueUrl=url, Entries=entries([held[1], {"ReceiptHandle": "x"}]))
    seen["batch"] = [item["Id"] for item in batch["Successful"]], [item["Code"] for item in batch["Failed"]]
    return seen


def pull_session(address, ingest, secret, tenant_secret):
    """Returns the ID of the one hook that it does not delete."""
    sqs, tenant = aws(address, ["app", secret]), aws(address, ["app", tenant_secret])
    tenant_queue = tenant.get_queue_url(QueueName="acme.s.pull")["QueueUrl"]

    def post(source, body=b"\xff\x00"):
        return json.load(urlopen(f"http://{ingest}/webhooks/{source}", body))["id"]

    # A long poll ends with the arrival of a hook.
    assert receive(sqs, WaitTimeSeconds=0) == []
    threading.Timer(0.3, post, ["s", b'{"key": "A-1"}']).start()
    [stale] = receive(sqs, VisibilityTimeout=1)
    assert stale["Attributes"]["MessageGroupId"] == "A-1"
    [held] = receive(sqs, VisibilityTimeout=3)
    assert (held["MessageId"], held["Attributes"]["ApproximateReceiveCount"]) == (stale["MessageId"], "2")
    sqs.change_message_visibility_batch(QueueUrl=QUEUE, Entries=entries([held], VisibilityTimeout=600))

    lease = {"QueueUrl": QUEUE, "ReceiptHandle": held["ReceiptHandle"]}
    for action, fields, code in [
        (sqs.delete_message, lease | {"ReceiptHandle": "0" * 32}, "ReceiptHandleIsInvalid"),
        (sqs.delete_message, lease | {"ReceiptHandle": "€" * 20}, "ReceiptHandleIsInvalid"),
        (tenant.delete_message, lease | {"QueueUrl": tenant_queue}, "ReceiptHandleIsInvalid"),
        (tenant.delete_message, lease, "SignatureDoesNotMatch"),
        (sqs.receive_message, {"QueueUrl": tenant_queue}, "SignatureDoesNotMatch"),
        (sqs.get_queue_url, {"QueueName": "default.app.out"}, "SignatureDoesNotMatch"),
        (sqs.get_queue_url, {"QueueName": "s"}, "QueueDoesNotExist"),
        (sqs.receive_message, {"QueueUrl": QUEUE, "MaxNumberOfMessages": 11}, "InvalidParameterValue"),
        (sqs.receive_message, {"QueueUrl": QUEUE, "WaitTimeSeconds": -1}, "InvalidParameterValue"),
        (sqs.change_message_visibility, lease | {"VisibilityTimeout": 43200}, "InvalidParameterValue"),
        (sqs.delete_message_batch, {"QueueUrl": QUEUE, "Entries": entries([held]) * 2}, "BatchEntryIdsNotDistinct"),
        (sqs.purge_queue, {"QueueUrl": QUEUE}, "UnsupportedOperation"),
    ]:
        assert error_of(action, **fields) == code, (fields, code)
    assert receive(sqs, WaitTimeSeconds=4) == []
    result = sqs.delete_message_batch(QueueUrl=QUEUE, Entries=entries([{"ReceiptHandle": "x"}, stale, held]))
    assert [[item["Id"] for item in result[name]] for name in ("Failed", "Successful")] == [["0"], ["1", "2"]]

    post("acme/s")
    [own] = receive(tenant, tenant_queue)
    assert base64.b64decode(json.loads(own["Body"])["body_base64"]) == b"\xff\x00"
    tenant.delete_message(QueueUrl=tenant_queue, ReceiptHandle=own["ReceiptHandle"])

    dead = post("twice")
    for _ in range(2):
        assert len(receive(sqs, QUEUE.replace("/s/", "/twice/"), VisibilityTimeout=1)) == 1
    return dead


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](*json.loads(sys.argv[2]))))
