/**
 * The remote end of the plain NATS baseline in `stream`. It sends messages on request and counts
 * those it receives. Usage: `nats-peer.ts URL`.
 */
import { connect, type NatsConnection } from "nats";

/** `send` requests messages, `take` receives them, and `taken` returns the count received. */
export const peerSubjects = { send: "peer.send", take: "peer.take", taken: "peer.taken" } as const;

/** The data to send. Like real file data, it does not fit in the CPU caches. */
export const source = Buffer.alloc(64 * 1024 * 1024, 7);

/** Sends `count` messages, buffering no more than a worker would. */
export async function sendAll(
  nats: NatsConnection,
  to: string,
  { count, bytes }: { count: number; bytes: number },
): Promise<void> {
  const unsent: Promise<void>[] = [];
  const perFlush = Math.max(1, Math.floor(2 ** 20 / bytes));
  for (let sent = 0; sent < count; sent++) {
    const at = (sent * bytes) % (source.length - bytes);
    nats.publish(to, source.subarray(at, at + bytes));
    if (sent % perFlush !== perFlush - 1) continue;
    unsent.push(nats.flush());
    if (unsent.length >= 8) await unsent.shift();
  }
  await Promise.all(unsent);
}

async function serve(url: string): Promise<void> {
  const nats = await connect({ servers: url });
  let taken = 0;
  nats.subscribe(peerSubjects.take, { callback: () => void (taken += 1) });
  nats.subscribe(peerSubjects.taken, {
    callback: (_, message) => {
      message.respond(String(taken));
    },
  });
  nats.subscribe(peerSubjects.send, {
    callback: (_, message) => {
      void sendAll(nats, message.reply!, message.json());
    },
  });
  await nats.flush();
  process.stdout.write("READY {}\n");
  await nats.closed();
}

const [, program, url] = process.argv;
if (program === import.meta.filename && url !== undefined) await serve(url);
