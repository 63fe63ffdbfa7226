// Drives node-redlock or redis-semaphore's Mutex. libraries.py describes the protocol.

import { createInterface } from "node:readline";
import Redis from "ioredis";
import Redis5 from "ioredis5";
import { Mutex } from "redis-semaphore";
import Redlock5 from "redlock";
import Redlock4 from "redlock4";

const HOST = "127.0.0.1";
const PREFIX = "mutex:";
const [variant, discovery, ...ports] = process.argv.slice(2);

function connect(db) {
  const addresses = ports.map((port) => ({ host: HOST, port: Number(port) }));
  const throughSentinel = { sentinels: addresses, name: "lockd", sentinelCommandTimeout: 500, socketTimeout: 1000 };
  const Client = variant === "redlock4" ? Redis5 : Redis;
  const connection = new Client({ db, ...(discovery === "sentinel" ? throughSentinel : addresses[0]) });
  connection.on("error", () => {}); // It reconnects by itself, and would print each failed attempt.
  return connection;
}

class RedlockLock {
  constructor(connection, names, ttl) {
    this.redlock = new (variant === "redlock4" ? Redlock4 : Redlock5)([connection], { retryCount: 0 });
    Object.assign(this, { names, ttl });
  }

  async acquire() {
    this.lock = await this.redlock.acquire(this.names, this.ttl);
    return true;
  }

  async release() {
    await this.redlock.release(this.lock);
  }

  async extend({ ttl }) {
    this.lock = await this.lock.extend(ttl);
    return true;
  }
}

class SemaphoreLock {
  constructor(connection, [name], ttl) {
    const options = { lockTimeout: ttl, acquireAttemptsLimit: 1, retryInterval: 0, refreshInterval: 0 };
    this.create = (more) => new Mutex(connection, name.slice(PREFIX.length), { ...options, ...more });
    this.mutex = this.create();
  }

  acquire() {
    return this.mutex.tryAcquire();
  }

  release() {
    return this.mutex.release();
  }

  // This sends the same script as the refresh timer.
  extend({ ttl }) {
    return this.create({ lockTimeout: ttl, identifier: this.mutex.identifier, acquiredExternally: true }).tryAcquire();
  }
}

const connections = new Map();
const locks = new Map();

function perform({ do: call, client, ...rest }) {
  if (call !== "new") return locks.get(client)[call](rest);
  const key = `${client}/${rest.db}`;
  if (!connections.has(key)) connections.set(key, connect(rest.db));
  const Lock = variant === "semaphore" ? SemaphoreLock : RedlockLock;
  locks.set(client, new Lock(connections.get(key), rest.names, rest.ttl));
}

for await (const line of createInterface({ input: process.stdin })) {
  let answer;
  try {
    answer = (await perform(JSON.parse(line))) ?? null;
  } catch (error) {
    answer = { error: error.name, message: error.message };
  }
  console.log(JSON.stringify(answer));
}
process.exit();
