/**
 * Entry point of a thread that reads /dev/fuse; see readers.ts. It answers the requests of the fast path
 * itself, and passes the others to the main thread.
 *
 * It has no other work, because it waits in epoll_wait(2) with EPOLLEXCLUSIVE, which an event loop does
 * not offer. A request then wakes only the first waiting reader, and the others stay idle unless they
 * are needed. No wait exceeds `waitMs`, so the thread, and with it the process, can always end.
 */
import { writevSync } from "node:fs";
import { constants } from "node:os";
import { prepareDiskReads } from "../../../client/executor/pieces.ts";
import { Epoll } from "../../../lib/os/epoll.ts";
import { type CLibrary, loadCLibrary } from "../../../lib/os/libc.ts";
import { serveThread } from "../../../lib/threads/pool.ts";
import { AnswerLog } from "../fast-path/answer-log.ts";
import { Responder } from "../fast-path/responder.ts";
import { inHeader, opcode } from "../protocol/structures.ts";
import { commonCell, Inbox, slotCount, slotState } from "./inbox.ts";
import type { ReaderFunctions, ReaderListener, ReaderTask } from "./readers.ts";

const waitMs = 20;
/** A reader without a request for this many waits is not needed. */
const maxIdleWaits = 12;
/** This many requests without a wait in between call for another reader. */
const busyStreak = 16;
/** The main thread is woken for this many answers, and otherwise after `waitMs`. */
const answersPerSignal = 256;

function callsOf(library: CLibrary) {
  return {
    epoll: new Epoll(library),
    // Unlike `readSync`, this does not throw for an empty queue, which is the usual case.
    read: library.declare("long read(int descriptor, void *bytes, size_t length)"),
    errno: () => library.errno(),
  };
}

serveThread<undefined, ReaderListener>(({ main }) => {
  const loading = prepareDiskReads().then(loadCLibrary).then(callsOf);
  /** The buffers that have arrived for replaced slots, and the reader that waits for one. */
  const replacements = new Map<number, Uint8Array>();
  let onReplacement: (() => void) | undefined;

  async function read({ device, poller, memory, answers, fastPath }: ReaderTask): Promise<void> {
    const calls = await loading;
    const inbox = new Inbox(memory);
    const { common } = inbox;
    const log = new AnswerLog(answers);
    const responder =
      fastPath &&
      new Responder(fastPath, {
        log: (each) => log.add(each),
        send: (reply) => send(device, reply),
      });
    const isDone = (message: Buffer) =>
      isForget(message) || (responder !== undefined && !log.isFull && responder.answer(message));
    let signalledMs = 0;
    const isLogDue = () =>
      log.length >= answersPerSignal ||
      (log.length > 0 && performance.now() >= signalledMs + waitMs);
    const signal = () => {
      signalledMs = performance.now();
      if (Atomics.exchange(common, commonCell.isSignalled, 1) === 0) main.notify("arrived");
    };
    let [slot, streak, idleWaits] = [0, 0, 0];
    while (Atomics.load(common, commonCell.isStopping) === 0 && idleWaits < maxIdleWaits) {
      if (inbox.isFull(slot)) {
        streak = 0;
        inbox.awaitFree(slot, waitMs);
        continue;
      }
      if (inbox.stateOf(slot) === slotState.replaced) {
        while (!replacements.has(slot)) await new Promise<void>((wake) => (onReplacement = wake));
        inbox.accept(slot, replacements.get(slot)!);
        replacements.delete(slot);
      }
      const buffer = inbox.buffers[slot]!;
      inbox.beginRead();
      const length = calls.read(device, buffer, buffer.length);
      const errno = length < 0 ? calls.errno() : 0;
      const isForMain = length > 0 && !isDone(buffer.subarray(0, length));
      if (!isForMain) inbox.erase(slot);
      inbox.endRead(isForMain ? slot : undefined);
      if (isForMain) slot = (slot + 1) % slotCount;
      if (isForMain || Atomics.load(common, commonCell.isBlocked) === 1 || isLogDue()) signal();
      if (length > 0) {
        idleWaits = 0;
        if (++streak % busyStreak === 0) Atomics.store(common, commonCell.wantsHelp, 1);
        continue;
      }
      // The main thread gets any other error too, when it reads again.
      if (errno !== constants.errno.EAGAIN) return;
      streak = 0;
      if (!calls.epoll.wait(poller, waitMs)) idleWaits++;
    }
  }

  return {
    read: (task) => {
      replacements.clear();
      return read(task);
    },
    replace: (slot, buffer) => {
      replacements.set(slot, buffer);
      onReplacement?.();
    },
  } satisfies ReaderFunctions;
});

function send(device: number, chunks: Uint8Array[]): boolean {
  try {
    return writevSync(device, chunks) > 0;
  } catch {
    return false;
  }
}

/** Node ids need no bookkeeping (nodes.ts), and the kernel expects no reply. */
function isForget(message: Buffer): boolean {
  const operation = message.readUInt32LE(inHeader.opcode);
  return operation === opcode.forget || operation === opcode.batchForget;
}
