/**
 * Marks a command and a field as additions of the newest format, and prints what a leader does with
 * them at each cluster version. It is a program, because the marks would outlast a test.
 */
import { fieldSince, variantSince } from "../../src/lib/codec/additions.ts";
import { build, formatVersion } from "../../src/lib/codec/format-version.ts";
import type { SessionId } from "../../src/lib/ids.ts";
import { thisBuild } from "../../src/lib/package.ts";
import { type Command, command } from "../../src/rpc/protocol/commands.ts";
import { ProposerFixture } from "../master/support/proposer-fixture.ts";
import { supportedVersions } from "./releases.ts";

const variants = command.layout[1] as Record<string, object>;
Object.assign(variants["raiseClusterVersion"]!, variantSince(formatVersion, {}));
Object.assign(variants["openSession"]!, { build: fieldSince(formatVersion, build) });

const openSession = { kind: "openSession", clientName: "c", timeoutMs: 1 } as const;
const commands: Record<string, Command> = {
  old: openSession,
  newField: { ...openSession, build: thisBuild },
  newCommand: { kind: "raiseClusterVersion", version: formatVersion },
};

async function outcomeOf(sent: Command, clusterVersion: number): Promise<string> {
  const stage = new ProposerFixture();
  stage.clusterVersion = clusterVersion;
  const header = { session: 1 as SessionId, sequence: 1, acknowledgedBelow: 0, atomic: false };
  let outcome = "ignored";
  stage.proposer
    .submit({ ...header, caller: "superuser", commands: [sent] }, new AbortController().signal)
    .catch((error: unknown) => (outcome = (error as Error).message));
  for (let turn = 0; turn < 3; turn++) await new Promise(setImmediate);
  return stage.log.length > 0 ? "proposed" : outcome;
}

const outcomes: Record<string, string> = {};
for (const version of supportedVersions) {
  for (const [name, sent] of Object.entries(commands)) {
    outcomes[`${name} at ${version}`] = await outcomeOf(sent, version);
  }
}
process.stdout.write(JSON.stringify(outcomes), () => process.exit(0));
