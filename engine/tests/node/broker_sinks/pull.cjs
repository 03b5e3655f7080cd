// Pulls one hook with the AWS SDK for JavaScript, and prints its ID.
// usage: pull.cjs ADDRESS SECRET WRONG_SECRET
const assert = require("node:assert");
const { SQS } = require("@aws-sdk/client-sqs");

async function main(address, secret, wrongSecret) {
  const client = (secretAccessKey) =>
    new SQS({ endpoint: `http://${address}`, region: "ankusa", credentials: { accessKeyId: "app", secretAccessKey } });
  const sqs = client(secret);
  const { QueueUrl } = await sqs.getQueueUrl({ QueueName: "default.s.out0" });
  await assert.rejects(client(wrongSecret).receiveMessage({ QueueUrl }), { name: "SignatureDoesNotMatch" });
  // The SDK checks MD5OfBody.
  const { Messages } = await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20 });
  const [{ ReceiptHandle, Body }] = Messages;
  await sqs.changeMessageVisibility({ QueueUrl, ReceiptHandle, VisibilityTimeout: 120 });
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle });
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle });
  await assert.rejects(sqs.deleteMessage({ QueueUrl, ReceiptHandle: "x" }), { name: "ReceiptHandleIsInvalid" });
  console.log(JSON.parse(Body).id);
}

main(...process.argv.slice(2));
