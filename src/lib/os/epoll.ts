/** Lets several threads wait for one descriptor, of which only one is woken. See epoll_ctl(2). */
import { closeSync, writeSync } from "node:fs";
import { WeirError } from "../errors.ts";
import type { CLibrary } from "./libc.ts";

const [add, readable, exclusive, closesOnExec] = [1, 1, 1 << 28, 0o2000000];

export class Epoll {
  readonly #calls;
  /** Has room for a `struct epoll_event` on any machine, and starts with its flags. */
  readonly #event = new Uint32Array(4);

  constructor(library: CLibrary) {
    this.#calls = {
      create: library.declare("int epoll_create1(int flags)"),
      control: library.declare("int epoll_ctl(int poller, int operation, int file, void *event)"),
      wait: library.declare("int epoll_wait(int poller, void *events, int count, int timeout)"),
      counter: library.declare("int eventfd(unsigned int value, int flags)"),
    };
  }

  /**
   * Creates the descriptors for one thread, which waits on `poller` until `file` is readable or `wake` is
   * called. Of the waiting pollers of a file, the oldest is woken.
   * @throws WeirError `Unavailable`, such as at the limit of open files
   */
  open(file: number): { readonly poller: number; wake(): void; close(): void } {
    const { create, control, counter } = this.#calls;
    const [poller, alarm] = [create(closesOnExec), counter(0, closesOnExec)];
    const close = () =>
      [poller, alarm].filter((each) => each >= 0).forEach((each) => closeSync(each));
    const watch = (descriptor: number) =>
      control(poller, add, descriptor, this.#event.fill(readable | exclusive, 0, 1)) === 0;
    if (watch(file) && watch(alarm))
      return { poller, close, wake: () => void writeSync(alarm, BigUint64Array.of(1n)) };
    close();
    throw new WeirError("Unavailable", `Cannot poll descriptor ${file}`);
  }

  /** Blocks the thread. Returns false if the time has passed. */
  wait(poller: number, timeoutMs: number): boolean {
    return this.#calls.wait(poller, this.#event, 1, timeoutMs) !== 0;
  }
}
