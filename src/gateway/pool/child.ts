/** Runs a child process of a gateway, which serves the connections that the primary sends it. */
import { on } from "node:events";
import type { Socket } from "node:net";
import { WeirError } from "../../lib/errors.ts";
import { createLogger, processLog, silentLogger } from "../../lib/logger.ts";
import { stopOnSignals } from "../../lib/os/process.ts";
import { assertRelease } from "../../lib/os/threads.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { followMasters } from "../../security/joining/known-masters.ts";
import { loadCredentials } from "../../security/tls/credentials.ts";
import type { Gateway } from "../context.ts";
import { limitMemory } from "../memory.ts";
import { type Service, startService } from "../service.ts";
import { sharedMapNames } from "../shared-map.ts";
import { LocalMember } from "./member.ts";
import type { Start, ToChild, ToPrimary } from "./messages.ts";

const operation = "Cannot run a child process of the gateway";
const masterContactMs = 5000;

/** Serves until the primary ends, or stops this process. */
export async function runChild(): Promise<void> {
  // Unlike `process.exit`, this does not wait for threads that a hung disk blocks.
  const die = () => process.kill(process.pid, "SIGKILL");
  if (!process.connected) die();
  process.once("disconnect", die);
  let child: Child | undefined;
  for await (const event of on(process, "message")) {
    const [message, socket] = event as [ToChild, Socket | undefined];
    if (message.kind === "start") child = new Child(await start(message));
    else child!.receive(message, socket);
  }
}

async function start({ release, config, revocations }: Start): Promise<Service> {
  assertRelease(release, operation);
  limitMemory(config);
  const credentials = loadCredentials(config, "gateway");
  followMasters(config, (masters) => credentials?.revocations.followMajorityOf(masters));
  credentials?.revocations.restore(revocations);
  const service = await startService(config, createLogger("gateway", config.logLevel), credentials);
  if (credentials !== undefined) stayConnected(service.gateway);
  return service;
}

/** Hears the revocations of every master, as the primary does through its registration. */
function stayConnected({ masters }: Gateway): void {
  const options = { deadlineMs: masterContactMs };
  setInterval(() => {
    for (const master of masters.members) {
      master.call(masterApi.status, { exact: false }, options).catch(() => undefined);
    }
  }, masterContactMs);
}

class Child {
  readonly #gateway: Gateway;
  readonly #member: LocalMember;
  readonly #exit: (status: number) => void;
  #lastId = 0;
  #onScraped: ((text: string | undefined) => void) | undefined;
  #isStopping = false;

  constructor(service: Service) {
    this.#gateway = service.gateway;
    this.#member = new LocalMember(service);
    const { shared, monitor } = service.gateway;
    for (const map of sharedMapNames) {
      shared[map].onSet = (key, value) => send({ kind: "shared", map, key, value });
    }
    monitor.metrics?.renderWith(async () => {
      send({ kind: "scrape" });
      const text = await new Promise<string | undefined>((resolve) => (this.#onScraped = resolve));
      if (text === undefined) throw new WeirError("Internal", "Cannot collect the metrics");
      return text;
    });
    const prepare = async () => {
      this.#isStopping = true;
      this.#report();
      await service.drain();
    };
    const stop = () => this.#sendSamples().then(service.stop);
    this.#exit = stopOnSignals({ prepare, stop, logger: silentLogger, operation });
  }

  receive(message: Exclude<ToChild, Start>, socket: Socket | undefined): void {
    switch (message.kind) {
      case "connection":
        this.#lastId = message.id;
        this.#member.accept(message.port, socket!);
        socket!.once("close", () => this.#report());
        this.#report();
        break;
      case "tick":
        // Node drops a message with a socket if this process is out of descriptors.
        this.#lastId = message.lastId;
        if (processLog.level !== message.logLevel) processLog.setLevel(message.logLevel);
        this.#member.tick(message);
        send({ kind: "usage", residentBytes: residentBytes(), ...this.#member.usage });
        this.#report();
        break;
      case "shared":
        this.#gateway.shared[message.map].local.set(message.key, message.value);
        break;
      case "sample":
        void this.#sendSamples();
        break;
      case "scraped":
        this.#onScraped?.(message.text);
        break;
      case "stop":
        this.#exit(0);
    }
  }

  #report(): void {
    const { open, active } = this.#member;
    // Before that, this process would fail readiness probes and could not check tokens.
    const isAccepting = this.#gateway.quorum.hasSeenLeader && !this.#isStopping;
    send({ kind: "connections", isAccepting, lastId: this.#lastId, open, active });
  }

  async #sendSamples(): Promise<void> {
    const samples = await this.#gateway.monitor.metrics?.samples().catch(() => undefined);
    if (samples) await new Promise<unknown>((sent) => send({ kind: "samples", samples }, sent));
  }
}

/** Ignores failures, which mean that the primary has ended. */
function send(message: ToPrimary, onSent: (error: Error | null) => void = () => undefined): void {
  process.send!(message, undefined, {}, onSent);
}

/** Returns 0 if the process has no descriptor left with which to read /proc. */
function residentBytes(): number {
  try {
    return process.memoryUsage.rss();
  } catch {
    return 0;
  }
}
