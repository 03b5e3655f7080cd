// Usage: node server.js PORT ACCOUNT KEY CONTAINER
// Runs Azurite's blob service on loopback. Creates the container, and then the file `ready`.

const { createHmac } = require("node:crypto");
const { writeFileSync } = require("node:fs");
const { setTimeout } = require("node:timers/promises");

const [port, account, key, container] = process.argv.splice(2);
process.env.AZURITE_ACCOUNTS = `${account}:${key}`;
process.argv.push("--blobHost", "127.0.0.1", "--blobPort", port, "--inMemoryPersistence");
process.argv.push("--silent", "--disableTelemetry", "--skipApiVersionCheck");
require("azurite/dist/src/blob/main.js");

/** @returns {Promise<Response>} */
function createContainer() {
  const headers = { "x-ms-date": new Date().toUTCString(), "x-ms-version": "2023-11-03" };
  const signed = [
    "PUT",
    // The standard headers, none of which is set.
    ...Array(11).fill(""),
    ...Object.entries(headers).map((header) => header.join(":")),
    `/${account}/${account}/${container}`,
    "restype:container",
  ];
  const signature = createHmac("sha256", Buffer.from(key, "base64")).update(signed.join("\n")).digest("base64");
  return fetch(`http://127.0.0.1:${port}/${account}/${container}?restype=container`, {
    method: "PUT",
    headers: { ...headers, authorization: `SharedKey ${account}:${signature}` },
  });
}

/** @returns {Promise<void>} */
async function main() {
  let response;
  while (!(response = await createContainer().catch(() => null))) await setTimeout(100);
  if (!response.ok) throw new Error(await response.text());
  writeFileSync("ready", "");
}

main();
