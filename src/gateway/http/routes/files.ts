/**
 * REST routes for file metadata: stat, list, block locations, mkdir, rename, attributes and delete.
 */
import { timestampAt } from "../../../rpc/inode-rules/relatime.ts";
import type { Api } from "../api.ts";
import { fileInfoOf, locationsOf, parseMode } from "../../../api/files.ts";
import { fromApiPath, toApiPath } from "../../../api/paths.ts";
import { noContent, pathQuery } from "../../../api/schemas/common.ts";
import * as schemas from "../../../api/schemas/files.ts";
import { describeIn } from "./describe.ts";
import { waitFor } from "./recovery.ts";

const describe = describeIn("files");
/** Long enough to detect a refused change, and below the usual idle timeout of proxies. */
const settleWaitMs = 45_000;

export function fileRoutes(api: Api): void {
  addQueries(api);
  addChanges(api);
  addBarriers(api);
}

function addBarriers(api: Api): void {
  api.post("/files/sync", {
    ...describe("syncFile", "Load the changes to a path that were made directly in the UFS", {
      body: schemas.syncRequest,
      response: { 204: noContent },
    }),
    handler: async ({ client, body }, reply) => {
      // Otherwise each retry of a client that timed out would add another walk of the tree.
      await waitFor(reply, undefined, (signal) =>
        client.barriers.refresh(fromApiPath(body.path), { ...body, signal }),
      );
      return reply.code(204).send(null);
    },
  });

  api.post("/files/settle", {
    ...describe(
      "settleFile",
      "Wait until the queued changes to a path, even its deletion, are in the UFS",
      {
        body: pathQuery,
        response: { 200: schemas.settled },
      },
    ),
    handler: async ({ client, body }, reply) => {
      const done = await waitFor(reply, settleWaitMs, (signal) =>
        client.barriers.settle(fromApiPath(body.path), signal),
      );
      return { done: done === true };
    },
  });
}

function addQueries(api: Api): void {
  api.get("/files/stat", {
    ...describe("statFile", "Return the attributes of a path", {
      querystring: schemas.statQuery,
      response: { 200: schemas.fileInfo },
    }),
    handler: async ({ client, query: { path, follow, cache } }) => {
      // The size and ETag must not reflect the uncommitted writes of a concurrent request.
      const committed = (await client.resolve(fromApiPath(path), { follow })).status;
      const status = { ...committed, atime: client.inodes.overlaid(committed).atime };
      const states = await client.replicas.cacheStates(cache ? [status.inode] : []);
      return fileInfoOf(path, status, states.get(status.inode));
    },
  });

  api.get("/files/list", {
    ...describe("listFiles", "List one page of a directory", {
      querystring: schemas.listQuery,
      response: { 200: schemas.fileList },
    }),
    handler: async ({ client, query: { path, after, limit, namesOnly, cache } }) => {
      const options = { after: after ? fromApiPath(after) : undefined, limit, namesOnly };
      const page = await client.listPage(fromApiPath(path), options);
      const inodes = cache ? page.entries.map(({ status }) => status.inode) : [];
      const states = await client.replicas.cacheStates(inodes);
      const prefix = path.endsWith("/") ? path : `${path}/`;
      const entries = page.entries.map(({ name, status }) =>
        fileInfoOf(prefix + toApiPath(name), status, states.get(status.inode)),
      );
      return { entries, next: page.more ? entries.at(-1)?.name : undefined };
    },
  });

  api.get("/files/actions", {
    ...describe("listFileActions", "List the actions on a path that the caller may take now", {
      querystring: pathQuery,
      response: { 200: schemas.allowedActions },
    }),
    handler: async ({ client, query: { path } }) => ({
      actions: await client.policies.allowedActions(fromApiPath(path)),
    }),
  });

  api.get("/files/locations", {
    ...describe("locateFile", "List the hosts that have each block of a file", {
      querystring: schemas.locationsQuery,
      response: { 200: schemas.fileLocations },
    }),
    handler: async ({ client, query: { path, offset, length = Infinity } }) =>
      locationsOf(await client.replicas.locations(fromApiPath(path)), { offset, length }),
  });
}

function addChanges(api: Api): void {
  api.post("/files/mkdir", {
    ...describe("makeDirectory", "Create a directory", {
      body: schemas.mkdirRequest,
      response: { 200: schemas.fileInfo },
    }),
    handler: async ({ client, body: { path, parents, mode } }) =>
      fileInfoOf(path, await client.mkdir(fromApiPath(path), { parents, mode: parseMode(mode) })),
  });

  api.post("/files/rename", {
    ...describe("renameFile", "Rename a file or directory within one mount", {
      body: schemas.renameRequest,
      response: { 204: noContent },
    }),
    handler: async ({ client, body: { from, to, noReplace } }, reply) => {
      await client.rename(fromApiPath(from), fromApiPath(to), { noReplace });
      return reply.code(204).send(null);
    },
  });

  api.patch("/files/attributes", {
    ...describe("setFileAttributes", "Change the mode, owner or times of a path", {
      querystring: pathQuery,
      body: schemas.attributeChanges,
      response: { 200: schemas.fileInfo },
    }),
    handler: async ({ client, query: { path }, body: { mode, uid, gid, atimeMs, mtimeMs } }) => {
      const [atime, mtime] = [atimeMs, mtimeMs].map((ms) =>
        ms === undefined ? undefined : timestampAt(Math.floor(ms)),
      );
      const changes = { mode: parseMode(mode), uid, gid, atime, mtime };
      return fileInfoOf(path, await client.setAttributes(fromApiPath(path), changes));
    },
  });

  api.delete("/files", {
    ...describe("deleteFile", "Delete a file, an empty directory or a tree", {
      querystring: schemas.deleteQuery,
      response: { 204: noContent },
    }),
    handler: async ({ client, query: { path, recursive } }, reply) => {
      await client.remove(fromApiPath(path), { recursive });
      return reply.code(204).send(null);
    },
  });
}
