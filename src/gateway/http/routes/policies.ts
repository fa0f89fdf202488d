/**
 * Routes for path policies (pins, TTLs, quotas and so on) and for migration policies (rules that
 * migrate files between the layers of a union mount).
 */
import { setPolicy } from "../../../client/admin/policy-parts.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { policyKeys } from "../../../rpc/protocol/path-policy.ts";
import type { Api } from "../api.ts";
import { fromApiPath, toApiPath } from "../../../api/paths.ts";
import { noContent, pathQuery } from "../../../api/schemas/common.ts";
import { dataJob } from "../../../api/schemas/data-jobs.ts";
import * as schemas from "../../../api/schemas/policies.ts";
import {
  cacheShareOf,
  dataJobOf,
  dataPolicyOf,
  policyAt,
  shownPolicy,
} from "../../../api/policies.ts";
import { describeIn } from "./describe.ts";

const describe = describeIn("policies");

export function policyRoutes(api: Api): void {
  pathPolicyRoutes(api);
  dataPolicyRoutes(api);
}

function pathPolicyRoutes(api: Api): void {
  const aboutPath = { querystring: pathQuery, response: { 200: schemas.pathPolicy } };

  api.get(
    "/policies",
    describe("listPolicies", "List the paths that have a policy of their own", {
      querystring: schemas.policyQuery,
      response: { 200: schemas.policyList },
    }),
    async ({ client, query: { after = "0", limit } }) => {
      const policies = [];
      for await (const { inode, path, policy } of client.policies.all(Number(after) as InodeId)) {
        if (path !== "") policies.push({ path: toApiPath(path), policy: shownPolicy(policy) });
        if (policies.length === limit) return { policies, next: String(inode) };
      }
      return { policies };
    },
  );

  api.get(
    "/cache-shares",
    describe("listCacheShares", "List the shares of the cache and their use", {
      response: { 200: schemas.cacheShareList },
    }),
    async ({ client }) => ({ shares: (await client.policies.shares()).map(cacheShareOf) }),
  );

  api.get(
    "/policy",
    describe("getPolicy", "Show a path's policies and usage", aboutPath),
    ({ client, query }) => policyAt(client, fromApiPath(query.path)),
  );

  api.patch(
    "/policy",
    describe("updatePolicy", "Set or remove a path's pin, TTL, quota and other policies", {
      ...aboutPath,
      body: schemas.policyChanges,
    }),
    async ({ client, query, body }) => {
      const path = fromApiPath(query.path);
      const changes = body.immutable === false ? { ...body, immutable: null } : body;
      const { quota, replication, owner, cacheShare, ...whole } = changes;
      const parts = {
        quota: nullAs("none", quota),
        replication: nullAs("none", replication),
        owner: nullAs("none", owner),
        cacheShare: nullAs("none", cacheShare),
      };
      const removed = policyKeys.filter((key) => changes[key] === null);
      await setPolicy(client, path, nullAs(undefined, whole), parts, removed);
      return policyAt(client, path);
    },
  );

  api.delete(
    "/policy",
    describe("clearPolicy", "Remove all policies that are set on a path", aboutPath),
    async ({ client, query }) => {
      await client.policies.clear(fromApiPath(query.path));
      return policyAt(client, fromApiPath(query.path));
    },
  );
}

function nullAs<const R, T extends object>(replacement: R, fields: T | null | undefined) {
  const entries = Object.entries<unknown>(fields ?? {}).map(([key, value]) => [
    key,
    value ?? replacement,
  ]);
  return Object.fromEntries(entries) as { [K in keyof T]?: Exclude<T[K], null> | R };
}

function dataPolicyRoutes(api: Api): void {
  const aboutPolicy = { params: schemas.nameParams, response: { 200: schemas.dataPolicy } };

  api.get(
    "/migration-policies",
    describe("listMigrationPolicies", "List the rules that migrate files between layers", {
      response: { 200: schemas.dataPolicyList },
    }),
    async ({ client }) => ({ policies: (await client.dataPolicies.all()).map(dataPolicyOf) }),
  );

  api.get(
    "/migration-policies/:name",
    describe("getMigrationPolicy", "Show a migration policy and its recent runs", aboutPolicy),
    async ({ client, params }) => dataPolicyOf(await client.dataPolicies.get(params.name)),
  );

  api.put(
    "/migration-policies/:name",
    describe("setMigrationPolicy", "Create or replace a migration policy", {
      ...aboutPolicy,
      body: schemas.newDataPolicy,
    }),
    async ({ client, params: { name }, body }) => {
      const { from, to, olderThanMs, bytesPerSecond, everyMs } = body;
      const migration = {
        from,
        to,
        olderThanMs,
        bytesPerSecond,
        keep: body.copy,
        pattern: body.pattern && fromApiPath(body.pattern),
        atLeastBytes: body.minSizeBytes,
      };
      await client.dataPolicies.set(name, fromApiPath(body.path), { migration, everyMs });
      return dataPolicyOf(await client.dataPolicies.get(name));
    },
  );

  api.post(
    "/migration-policies/:name/run",
    describe(
      "runMigrationPolicy",
      "Run a migration policy now, and return the data job that tracks the run",
      {
        params: schemas.nameParams,
        body: schemas.dataPolicyRun,
        response: { 201: dataJob },
      },
    ),
    async ({ client, params, body }, reply) => {
      const { dryRun: isDryRun = false, bytesPerSecond } = body ?? {};
      const started = await client.dataPolicies.run(params.name, { isDryRun, bytesPerSecond });
      return reply.code(201).send(dataJobOf(started));
    },
  );

  api.delete(
    "/migration-policies/:name",
    describe("deleteMigrationPolicy", "Delete a migration policy and cancel its current run", {
      params: schemas.nameParams,
      response: { 204: noContent },
    }),
    async ({ client, params }, reply) => {
      await client.dataPolicies.delete(params.name);
      return reply.code(204).send(null);
    },
  );
}
