// A real node in dual mode, and a consumer, on loopback.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

export const TIMEOUT_MS = 60_000;
export const SECRET = "the-secret-of-the-provider";
const TRAFFIC_MS = 200;
/** Outgoing connections use 127.0.0.1, so they cannot take a port of this address. */
const NODE_IP = "127.0.0.2";

/**
 * @param {string} what
 * @param {() => unknown} holds
 */
export async function until(what, holds) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await holds())) {
    assert(Date.now() < deadline, `timed out: ${what}`);
    await sleep(25);
  }
}

/**
 * Repeats a request until one fails. Returns a function that stops it, and that throws that failure.
 * @param {() => Promise<unknown>} request
 */
export function startTraffic(request) {
  let isFlowing = true;
  const traffic = (async () => {
    for (; isFlowing; await sleep(TRAFFIC_MS)) await request();
  })();
  return () => {
    isFlowing = false;
    return traffic;
  };
}

/**
 * @param {import("node:http").Server} server
 * @param {string} ip
 */
async function listen(server, ip) {
  await once(server.listen(0, ip), "listening");
  return new URL(`http://${ip}:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`);
}

/** @param {object} [sections] replace those of the configuration */
export async function startSite(sections = {}) {
  /** While `rejection` is set, the consumer responds with `status` and that body. It waits `delayMs` before each response. */
  const consumer = {
    rejection: "",
    status: 422,
    delayMs: 0,
    delivered: /** @type {Set<string>} */ (new Set()),
    requests: 0,
  };
  const server = createServer((request, response) => {
    request.resume().on("end", async () => {
      if (request.method === "GET") return response.setHeader("content-type", "text/html").end("Another site");
      if (consumer.delayMs) await sleep(consumer.delayMs);
      consumer.requests += 1;
      if (!consumer.rejection) consumer.delivered.add(`${request.url} ${request.headers["x-ankusa-id"]}`);
      response.writeHead(consumer.rejection ? consumer.status : 200, { connection: "close" }).end(consumer.rejection);
    });
  });
  const consumerUrl = await listen(server, "127.0.0.1");
  const probes = [createServer(), createServer(), createServer()];
  const [ingest, admin, pull] = await Promise.all(probes.map((probe) => listen(probe, NODE_IP)));
  await Promise.all(probes.map((probe) => new Promise((closed) => probe.close(closed))));

  /** @param {string} name */
  const sink = (name) => ({ name, type: "http", url: `${consumerUrl}${name}`, allow_unsigned: true });
  const config = {
    compat: "reference",
    node: { name: "hooks-1", data_dir: "./data", cores: 1 },
    http: { ip: NODE_IP, port: Number(ingest.port) },
    admin: { ip: NODE_IP, port: Number(admin.port) },
    pull: { ip: NODE_IP, port: Number(pull.port) },
    wal: { type: "dual", segment_bytes: "16MiB" },
    intake: { type: "memory", node_id: "hooks-1" },
    backup: { enabled: true, max_age_ms: "1h", signing_key: SECRET, store: { type: "local", root: "./backup" } },
    archive: { roll_ms: 200, store: { type: "local", root: "./archive" } },
    source_store: { type: "persistent" },
    egress: { allow: ["127.0.0.1"], managed_allow: ["127.0.0.1"], allow_http: true },
    sources: {
      payments: {
        verify: { type: "none" },
        dedupe: { header: "x-event-id" },
        event_type: { json: "type" },
        index: { customer: "body.data.customer" },
        sinks: [sink("app"), sink("ledger")],
      },
      billing: { tenant: "acme", verify: { type: "none" }, sinks: [sink("ledger")] },
      github: {
        verify: { type: "github", secret: "an-outdated-secret" },
        on_verify_failure: "quarantine",
        sinks: [sink("ci")],
      },
    },
  };
  Object.assign(config, sections);
  // Direct I/O needs a disk, and /tmp may be in memory.
  const dir = mkdtempSync("target/console/node-");
  const writeConfig = () => writeFileSync(`${dir}/ankusa.yml`, JSON.stringify(config, null, 1));
  writeConfig();
  let log = "";
  /** Starts the node, and returns a function that sends it a signal and resolves at its exit. */
  async function serve() {
    log = "";
    const child = spawn(String(process.env.CONSOLE_BINARY), ["serve", "--config", "ankusa.yml"], { cwd: dir, env: {} });
    const exited = once(child, "close");
    process.on("exit", () => child.kill("SIGKILL"));
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (log += text));
    await until("the node is ready", async () => {
      assert.equal(child.exitCode, null, log);
      return log.includes("web console at") && (await fetch(`${admin}ready`, { method: "HEAD" })).ok;
    });
    return (/** @type {NodeJS.Signals} */ name) => {
      child.kill(name);
      return exited;
    };
  }
  let signal = await serve();

  /** @param {string[]} command */
  function run(...command) {
    const args = [...command, "--config", "ankusa.yml"];
    return String(execFileSync(String(process.env.CONSOLE_BINARY), args, { cwd: dir, env: {}, stdio: "pipe" }));
  }

  const adminHeaders = () => ({
    "x-ankusa-api": "native",
    ...("token" in config.admin && { authorization: `Bearer ${config.admin.token}` }),
  });
  return {
    dir,
    admin,
    ingest,
    pull,
    config,
    consumer,
    consumerUrl,
    run,
    signInLink: () => run("console"),
    /** Applies changes to `config`. */
    async reload() {
      log = "";
      writeConfig();
      signal("SIGHUP");
      await until("the reload", () => log.includes("configuration reloaded"));
    },
    /** @param {string} target */
    async get(target) {
      return (await fetch(`${admin}v1/${target}`, { headers: adminHeaders() })).json();
    },
    /**
     * @param {string} target
     * @param {object} body
     */
    async send(target, body, method = "POST") {
      const headers = { ...adminHeaders(), "content-type": "application/json" };
      return (await fetch(`${admin}v1/${target}`, { method, headers, body: JSON.stringify(body) })).json();
    },
    /**
     * Sends a signed hook and returns its id.
     * @param {string} source
     * @param {string} key
     * @param {string | Uint8Array<ArrayBuffer>} body
     * @param {string} secret
     * @returns {Promise<string>}
     */
    async post(source, key, body = "{}", secret = SECRET) {
      const signature = createHmac("sha256", secret).update(body).digest("hex");
      const headers = {
        "content-type": "application/json",
        "x-event-id": key,
        "x-github-delivery": key,
        "x-github-event": key.split("_")[0],
        "x-hub-signature-256": `sha256=${signature}`,
      };
      const response = await fetch(`${ingest}webhooks/${source}`, { method: "POST", headers, body });
      assert(response.ok, `${response.status}\n${log}`);
      return (await response.json()).id;
    },
    /** Also applies changes to `config`. */
    async restart() {
      writeConfig();
      await signal("SIGTERM");
      signal = await serve();
    },
    async stop() {
      await signal("SIGKILL");
      server.close();
      server.closeAllConnections();
      rmSync(dir, { recursive: true, force: true });
    },
  };
}

/** Two nodes that share their settings and their archive. */
export async function startFleet() {
  const shared = resolve(mkdtempSync("target/console/fleet-"));
  mkdirSync(`${shared}/backup`);
  /** @param {string} name */
  const startNode = (name) =>
    startSite({
      node: { name, data_dir: "./data", cores: 1 },
      wal: { segment_bytes: "16MiB" },
      intake: undefined,
      backup: { enabled: true, signing_key: SECRET, store: { type: "local", root: `${shared}/backup` } },
      archive: { roll_ms: 200, store: { type: "local", root: `${shared}/archive` } },
      fleet: { shared: true, heartbeat_ms: 500, rescue_after_ms: 0 },
    });
  const one = await startNode("hooks-1");
  const two = await startNode("hooks-2");
  const stop = async () => {
    await Promise.all([one.stop(), two.stop()]);
    rmSync(shared, { recursive: true, force: true });
  };
  await until("both nodes", async () => (await one.get("status?scope=fleet")).nodes.length === 2);
  return { one, two, stop };
}
