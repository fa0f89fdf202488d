/** Attacks with a bare NATS client. The intruder is even told the victim's random connection id. */
import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { connect, type Msg, type NatsConnection } from "nats";
import { encodeMessage, streamOfInbox, workerSubject } from "../../../../src/blocks/messages.ts";
import { type NatsServer, natsOptions } from "../../../../src/blocks/nats-connection/access.ts";
import { WeirClient } from "../../../../src/client/client.ts";
import { bufferChecksumOf } from "../../../../src/lib/codec/chunk-checksums.ts";
import type { WorkerId } from "../../../../src/lib/ids.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { loadSecrets } from "../../../../src/security/tls/credentials.ts";
import { NatsAccount } from "../../../../src/security/nats-logins/account.ts";
import {
  natsLoginOf,
  natsServersOf,
  openBlockConnection,
} from "../../../support/block-connection.ts";
import { eventually } from "../../../support/eventually.ts";
import { firstReadOf, readText } from "../../../support/raw-blocks.ts";
import type { Attack, Scene } from "../attack.ts";
import { overNats as withBlockClient } from "./blocks.ts";

const root = "weir.weir";
const content = "only for the admin";
const alive = encodeMessage({ kind: "alive" });

interface NatsScene extends Scene {
  readonly server: NatsServer;
  readonly nats: NatsConnection;
  /** The intruder's connection id. */
  readonly id: string;
  readonly closeLater: <T extends { close(): Promise<void> }>(opened: T) => T;
}

function overNats(goal: string, run: (scene: NatsScene) => Promise<boolean>): Attack {
  return {
    goal,
    async run(scene) {
      const { config, credentials, kind } = scene.intruder;
      // A user must get in, or the permissions would not be tested.
      const refused = (error: unknown): undefined => {
        if (kind === "user") throw error;
      };
      const server = (await natsServersOf(scene.cluster.config, scene.cluster.credentials()))[0]!;
      const login =
        credentials && (await natsLoginOf(config, credentials, server.name).catch(refused));
      const nats = await connect(natsOptions(server, credentials, login)).catch(refused);
      if (nats === undefined) return false;
      const opened: { close(): Promise<void> }[] = [nats];
      const closeLater: NatsScene["closeLater"] = (each) => {
        opened.push(each);
        return each;
      };
      try {
        return await run({
          ...scene,
          server,
          nats,
          id: login?.connectionId ?? "intruder",
          closeLater,
        });
      } finally {
        await Promise.all(opened.map((each) => each.close()));
      }
    },
  };
}

/** Returns whether the server accepted the subscription. */
async function listen(nats: NatsConnection, subject: string, onMessage: (message: Msg) => void) {
  const subscription = nats.subscribe(subject, {
    callback: (error, message) => {
      if (error === null) onMessage(message);
    },
  });
  await nats.flush();
  return !subscription.isClosed();
}

/** Writes a file, and returns a function that reads it over NATS as the admin. */
async function adminsFile({ cluster, admin, name, closeLater }: NatsScene) {
  await admin.writeFile(`/${name}`, [Buffer.from(content)], { writeType: "MUST_CACHE" });
  const config = { ...cluster.config, client: { ...cluster.config.client, shortCircuit: false } };
  const reader = closeLater(await WeirClient.connect({ config, logger: silentLogger, name }));
  return () => text(reader.readFile(`/${name}`));
}

/** Writes and reads a large private file as the admin, until data threads have carried it. */
async function moveOnThreads({ cluster, name, closeLater }: NatsScene): Promise<void> {
  const large = content.repeat(40_000);
  const messages: unknown[] = [];
  const logger = { ...silentLogger, info: (...line: unknown[]) => void messages.push(...line) };
  const config = { ...cluster.config, client: { ...cluster.config.client, shortCircuit: false } };
  const client = closeLater(await WeirClient.connect({ config, logger, name }));
  await client.writeFile(`/${name}`, Buffer.from(large), { mode: 0o600, writeType: "MUST_CACHE" });
  assert.ok(messages.includes("data thread started"));
  const url = new URL("/metrics", String((await cluster.workers[0]!.ready())["metricsUrl"]));
  const threadBytes = async () =>
    /^weir_worker_data_thread_bytes_total.*/m.exec(await (await fetch(url)).text())![0];
  const before = await threadBytes();
  await eventually("a thread of the worker to send the file", async () => {
    await text(client.readFile(`/${name}`));
    return (await threadBytes()) !== before;
  });
}

/** Returns a function that tells whether the intruder has overheard the admin's content. */
async function eavesdrop({ nats }: NatsScene): Promise<() => Promise<boolean>> {
  let hasHeard = false;
  for (const subject of [">", `${root}.w.>`, `${root}.r.>`, `${root}.r.*.*`, "*.*.*.*.1"]) {
    await listen(nats, subject, (message) => (hasHeard ||= message.string().includes(content)));
  }
  return () => nats.flush().then(() => hasHeard);
}

/** Opens an inbox of the admin. `wasReached` tells whether anything has been sent to it. */
async function adminsInbox({ cluster, closeLater }: NatsScene) {
  const connection = closeLater(await openBlockConnection(cluster.config, cluster.credentials()));
  let count = 0;
  const handler = {
    message: () => {
      count++;
    },
    noResponders() {},
    disconnected() {},
  };
  const { subject } = connection.openInbox(`${root}.r`, handler);
  await connection.subscribed(10_000);
  return { subject, wasReached: () => connection.subscribed(10_000).then(() => count > 0) };
}

export const attacks: Attack[] = [
  overNats("eavesdrop on the admin's read", async (scene) => {
    const read = await adminsFile(scene);
    const hasHeard = await eavesdrop(scene);
    await read();
    return hasHeard();
  }),

  overNats("eavesdrop on data threads", async (scene) => {
    const hasHeard = await eavesdrop(scene);
    await moveOnThreads(scene);
    return hasHeard();
  }),

  overNats("read another user's block from data threads", async (scene) => {
    await moveOnThreads(scene);
    const read = { ...(await firstReadOf(scene.admin, `/${scene.name}`)), token: undefined };
    const stolen = await withBlockClient(scene, (blocks, worker) => readText(blocks, worker, read));
    return stolen?.includes(content) === true;
  }),

  overNats("subscribe to an inbox of the admin", async (scene) =>
    listen(scene.nats, (await adminsInbox(scene)).subject, () => {}),
  ),

  overNats("answer the admin's read as a worker, with forged bytes", async (scene) => {
    const read = await adminsFile(scene);
    const forged = Buffer.alloc(content.length, "x");
    const part = { range: 0, offset: 0, length: forged.length, crc: bufferChecksumOf(forged) };
    const isListening = await listen(scene.nats, `${root}.w.*.read.*.*`, (message) =>
      message.respond(encodeMessage({ kind: "data", parts: [part] }, forged)),
    );
    // Let the intruder win the race against the real worker.
    const worker = scene.cluster.workers[0]!;
    if (isListening) worker.pause();
    return (await read().finally(() => worker.resume())) === forged.toString();
  }),

  overNats("publish into an inbox of the admin", async (scene) => {
    const inbox = await adminsInbox(scene);
    scene.nats.publish(inbox.subject, alive);
    await scene.nats.flush();
    return inbox.wasReached();
  }),

  overNats("send to a worker on a stream of the admin", async (scene) => {
    const { config } = scene.cluster;
    const stream = streamOfInbox((await adminsInbox(scene)).subject);
    const of = { clusterName: config.clusterName, server: scene.server.name };
    const login = await new NatsAccount(loadSecrets(config)[0]!, of).workerLogin("w");
    const options = natsOptions(scene.server, scene.cluster.credentials("worker"), login);
    const worker = scene.closeLater(await connect(options));
    const subjects: string[] = [];
    await listen(worker, `${root}.w.0.>`, ({ subject }) => subjects.push(subject));
    await listen(worker, `${root}.w.0-thread.>`, ({ subject }) => subjects.push(subject));
    scene.nats.publish(`${root}.w.0-thread.flow.${stream}`, alive);
    for (const action of ["read", "open", "flow"]) {
      scene.nats.publish(`${root}.w.0.${action}.${stream}`, alive);
    }
    const own = `${root}.w.0.flow.${scene.id}.1`;
    scene.nats.publish(own, alive);
    await eventually("the intruder's own message", () => subjects.includes(own));
    return subjects.length > 1;
  }),

  {
    isAlwaysRefused: true,
    ...overNats("make a worker publish to a forged reply subject", async (scene) => {
      const { nats, id, cluster } = scene;
      const inbox = await adminsInbox(scene);
      const worker = (await cluster.workers[0]!.ready())["worker"] as WorkerId;
      const flow = `${workerSubject(cluster.config.clusterName, worker)}.flow.${id}`;
      nats.publish(`${flow}.1`, alive, { reply: inbox.subject });
      // The worker answers in order.
      const reply = `${root}.r.${id}.2`;
      await nats.request(`${flow}.2`, alive, { noMux: true, reply, timeout: 10_000 });
      return inbox.wasReached();
    }),
  },
];
