/** The result of a command, in its wire and storage format. */
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { WriteId } from "../../lib/ids.ts";
import { needsSlowPath } from "../../lib/codec/msgpack.ts";
import { type Infer, optional, type Schema, struct, unsigned } from "../../lib/codec/schema.ts";
import { writeId } from "./ids.ts";
import { fileStatus } from "./namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";

/** The result of a command. Each command documents the meaning of `id` and `writeId`. */
export type CommandResult =
  | {
      readonly ok: true;
      readonly status?: Infer<typeof fileStatus> | undefined;
      readonly writeId?: WriteId | undefined;
      /**
       * The block token that authorizes writing under `writeId`. Masters do not store it with the
       * result; the client copies it here from the `writeTokens` of the `mutate` response.
       */
      readonly token?: BlockToken | undefined;
      readonly id?: number | undefined;
    }
  | {
      readonly ok: false;
      /**
       * An `ErrorCode`. It is kept as a plain string, so that a master whose version does not know
       * the code still stores the same result as the others.
       */
      readonly code: string;
      readonly detail: string;
    };

const optionalStatus = optional(fileStatus);
const optionalCount = optional(unsigned());
const doneFields = struct({
  status: optionalStatus,
  writeId: optional(writeId),
  id: optionalCount,
});

export const commandResult: Schema<CommandResult> = {
  layout: ["result", doneFields],
  toWire: (result) =>
    result.ok ? doneFields.toWire({ ...noFields, ...result }) : [result.code, result.detail],
  fromWire: (wire, at) => {
    if (Array.isArray(wire) && typeof wire[0] === "string") {
      return { ok: false, code: wire[0], detail: String(wire[1]) };
    }
    return { ok: true, ...doneFields.fromWire(wire, at) };
  },
  write: (writer, result) => {
    if (result.ok) {
      writer.list(3);
      optionalStatus.write(writer, result.status);
      optionalCount.write(writer, result.writeId);
      optionalCount.write(writer, result.id);
    } else {
      writer.list(2);
      writer.text(result.code);
      writer.text(result.detail);
    }
  },
  read: (reader) => {
    const length = reader.list();
    if (length === 2 && reader.isText) {
      const code = reader.text();
      return { ok: false, code, detail: reader.text() };
    }
    if (length !== 3) throw needsSlowPath;
    const status = optionalStatus.read(reader);
    const id = optionalCount.read(reader);
    return {
      ok: true,
      status,
      writeId: id as WriteId | undefined,
      id: optionalCount.read(reader),
    };
  },
  weigh: (result) =>
    result.ok ? 100 + optionalStatus.weigh(result.status) : 100 + result.detail.length,
};

const noFields = { status: undefined, writeId: undefined, id: undefined };

/** Returns a successful result or throws its error, prefixed with `operation` ("Cannot …"). */
export function unwrap(
  result: CommandResult,
  operation: string,
): Extract<CommandResult, { ok: true }> {
  if (result.ok) return result;
  throw new WeirError(knownCode(result.code), `${operation}: ${result.detail}`);
}
