/** Routes for the write-back queue and for conflicts with changes made directly in a UFS. */
import { changesOf, conflictOf, decodeId, encodeId } from "../../../api/storage.ts";
import { httpStatusOf, WeirError, withOutcomeUnknown } from "../../../lib/errors.ts";
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import type { WritebackCursor } from "../../../rpc/protocol/master/storage.ts";
import type { Api } from "../api.ts";
import { fromApiPath } from "../../../api/paths.ts";
import { pathQuery } from "../../../api/schemas/common.ts";
import * as schemas from "../../../api/schemas/writeback.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("write-back");
const decisions = [
  ["retry", "Retry failed operations"],
  ["discard", "Discard failed operations without applying them to the UFS"],
] as const;

function cursorText({ mountId, op, ahead = 0, names }: WritebackCursor): string {
  return `${mountId}-${op}-${names === undefined ? ahead : `f${encodeId(names.join("/"))}`}`;
}

function parseCursor(text: string): WritebackCursor {
  const [, mountId, op, ahead = 0, path] = /^(\d+)-(\d+)(?:-(\d+)|-f(.*))?$/.exec(text)!;
  return {
    mountId: Number(mountId) as MountId,
    op: Number(op) as WritebackOpId,
    ahead: Number(ahead),
    names: path === undefined ? undefined : decodeId(path).split("/").filter(Boolean),
  };
}

export function writebackRoutes(api: Api): void {
  api.get(
    "/writeback",
    describe("listWriteback", "List the changes that have not reached the UFS yet", {
      querystring: schemas.writebackQuery,
      response: { 200: schemas.writebackPage },
    }),
    async ({ client: { writeback }, query: { after, failed, limit, path } }) => {
      const request = {
        after: after === undefined ? undefined : parseCursor(after),
        path: path === undefined ? undefined : fromApiPath(path),
      };
      const [page, { count, oldestMs }] = await Promise.all([
        writeback.page({ ...request, onlyFailed: failed, limit }),
        writeback.backlog(),
      ]);
      const next = page.next && cursorText(page.next);
      return { total: count, oldestMs, operations: changesOf(page), next };
    },
  );

  for (const [verb, summary] of decisions) {
    api.post(
      `/writeback/${verb}`,
      describe(`${verb}Writeback`, summary, {
        body: schemas.operationChoice,
        response: { 200: schemas.affected },
      }),
      async ({ client: { writeback }, body }) => {
        const ops =
          "ids" in body
            ? ([...new Set(body.ids)] as WritebackOpId[])
            : (await writeback.list({ onlyFailed: true })).map(({ op }) => op);
        // If one operation is rejected, still process the rest, and then report the first error.
        let refusal: unknown;
        for (const op of ops) {
          await writeback[verb]([op]).catch((error: unknown) => {
            if (!(error instanceof WeirError) || httpStatusOf[error.code] >= 500) throw error;
            refusal ??= error;
          });
        }
        if (refusal instanceof WeirError)
          throw ops.length > 1 ? withOutcomeUnknown(refusal) : refusal;
        return { count: ops.length };
      },
    );
  }

  api.post(
    "/writeback/revert",
    describe(
      "revertFile",
      "Revert a file to its UFS version; newer content is kept as .NAME.partial-N",
      {
        body: pathQuery,
        response: { 200: schemas.reverted },
      },
    ),
    async ({ client, body }) => ({
      finished: await client.writeback.revert(fromApiPath(body.path)),
    }),
  );

  api.get(
    "/conflicts",
    describe("listConflicts", "List conflict copies and changes that were not applied", {
      querystring: schemas.conflictQuery,
      response: { 200: schemas.conflictPage },
    }),
    async ({ client, query: { after } }) => {
      const page = await client.writeback.conflictsPage(after && decodeId(after));
      return { conflicts: page.conflicts.map(conflictOf), next: page.next && encodeId(page.next) };
    },
  );

  api.post(
    "/conflicts/dismiss",
    describe("dismissConflicts", "Stop reporting conflicts; their files are kept", {
      body: schemas.conflictChoice,
      response: { 200: schemas.affected },
    }),
    async ({ client: { writeback }, body }) => {
      const chosen =
        "ids" in body ? body.ids.map((id) => ({ id: decodeId(id) })) : await writeback.conflicts();
      await writeback.dismiss(chosen);
      return { count: chosen.length };
    },
  );
}
