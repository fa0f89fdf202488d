/** Routes for the trash. */
import { fromApiPath } from "../../../api/paths.ts";
import * as schemas from "../../../api/schemas/trash.ts";
import { trashEntryOf } from "../../../api/trash.ts";
import type { Api } from "../api.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("trash");

export function trashRoutes(api: Api): void {
  api.get(
    "/trash",
    describe("listTrash", "List the deleted files and trees at and below a path", {
      querystring: schemas.trashQuery,
      response: { 200: schemas.trashList },
    }),
    async ({ client, query: { path, offset, limit, files } }) => {
      const entries: schemas.TrashEntry[] = [];
      let total = 0;
      for await (const each of client.trash.scan(fromApiPath(path)))
        if (total++ >= offset && entries.length < limit) entries.push(trashEntryOf(each, files));
      return { entries, total };
    },
  );

  api.post(
    "/trash/restore",
    describe("restoreTrash", "Undo the last deletion at or below a path", {
      body: schemas.trashRestore,
      response: { 200: schemas.trashOutcome },
    }),
    ({ client, body: { path, id, to, force } }) =>
      client.trash.restore(fromApiPath(path), { id, force, to: to && fromApiPath(to) }),
  );

  api.delete(
    "/trash",
    describe("emptyTrash", "Delete for good what is in the trash at and below a path", {
      querystring: schemas.trashSelection,
      response: { 200: schemas.trashOutcome },
    }),
    ({ client, query: { path, id } }) => client.trash.empty(fromApiPath(path), { id }),
  );
}
