/** Manages users and their tokens. Everything except `whoami` requires the role `admin`. */
import type { Infer } from "../../lib/codec/schema.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { User, UserInfo } from "../../rpc/protocol/users.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { PathOperations } from "../paths.ts";

export const defaultTokenTtlMs = 30 * 86_400_000;
export const defaultS3KeyTtlMs = 3650 * 86_400_000;

export class Users extends PathOperations {
  /** Returns the identity that the masters see for this client's credential. */
  whoami(): Promise<Infer<typeof masterApi.whoami.response>> {
    return this.paths.read(masterApi.whoami, {});
  }

  /** Adds a user. @throws WeirError `AlreadyExists`, `InvalidArgument` */
  async add(user: User): Promise<void> {
    await this.paths.execute({ kind: "addUser", user }, `Cannot add user "${user.name}"`);
  }

  /** Removes a user and revokes the user's tokens. Files remain. @throws WeirError `NotFound` */
  async remove(name: string): Promise<void> {
    await this.paths.execute({ kind: "removeUser", name }, `Cannot remove user "${name}"`);
  }

  /** Returns all results of `all`. */
  list(): Promise<UserInfo[]> {
    return Array.fromAsync(this.all());
  }

  /** Yields users by name, with the ids of their valid tokens. */
  async *all(): AsyncGenerator<UserInfo> {
    const pages = pagesOf(
      (after?: string) => this.paths.read(masterApi.users, { after }),
      ({ users, more }) => (more ? users.at(-1)?.name : undefined),
    );
    for await (const { users } of pages) yield* users;
  }

  /**
   * Creates an access token. This is the only time that the token itself is returned. If the
   * request is retried after a failover, a second, unused token may be created.
   * @throws WeirError `NotFound`; `QuotaExceeded` if the user has 256 valid tokens
   */
  createToken(
    name: string,
    { ttlMs = defaultTokenTtlMs }: { ttlMs?: number | undefined } = {},
  ): Promise<{ id: string; token: string; expiresAtMs: number }> {
    return this.paths.read(masterApi.createToken, { name, ttlMs });
  }

  /**
   * Creates an access key for the S3 API. This is the only time that the secret is returned. The
   * key counts as one of the user's tokens: `list` shows its id, and `revokeToken` revokes it.
   * @throws WeirError `NotFound`; `QuotaExceeded` if the user has 256 valid tokens
   */
  createS3Key(
    name: string,
    { ttlMs = defaultS3KeyTtlMs }: { ttlMs?: number | undefined } = {},
  ): Promise<{ accessKeyId: string; secretAccessKey: string; expiresAtMs: number }> {
    return this.paths.read(masterApi.createS3Key, { name, ttlMs });
  }

  /** Revokes a token, which also ends its connections. @throws WeirError `NotFound` */
  async revokeToken(id: string): Promise<void> {
    await this.paths.execute({ kind: "revokeToken", id }, `Cannot revoke token "${id}"`);
  }
}
