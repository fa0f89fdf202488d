/** Drives a state machine beside a plain model of one domain: by retries of what is asked for, and a master that crashes in the end. */
import type { SessionId } from "../../../../src/lib/ids.ts";
import type { CommandResult } from "../../../../src/rpc/protocol/command-result.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { checkInvariants } from "../invariants.ts";
import { leader, Machine } from "../machine-fixture.ts";
import { followInMemory } from "./another-master.ts";

export class Driver {
  readonly machine: Machine;

  constructor(machine = Machine.make()) {
    this.machine = machine;
    machine.isChecked = false;
    machine.isAskedTwice = true;
  }

  run(command: Command, session: SessionId = leader): CommandResult {
    return this.machine.run(command, session);
  }

  /** The code of a refusal, or "done". */
  answer(command: Command, session: SessionId = leader): string {
    const result = this.run(command, session);
    return result.ok ? "done" : result.code;
  }

  /** The state is whole, and a master that crashes on its way through the log gives the same answers and comes to it. */
  async end(): Promise<void> {
    checkInvariants(this.machine.state);
    await followInMemory(this.machine);
  }
}
