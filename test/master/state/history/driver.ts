/** Drives a state machine for model tests, with client retries and a final replay with crashes. */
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

  /** Runs a command and returns its error code or "done". */
  answer(command: Command, session: SessionId = leader): string {
    const result = this.run(command, session);
    return result.ok ? "done" : result.code;
  }

  /** Checks the invariants, and that a replay with crashes gives the same responses and state. */
  async end(): Promise<void> {
    checkInvariants(this.machine.state);
    await followInMemory(this.machine);
  }
}
