/**
 * Challenge-response authentication of workers with the cluster secret. RPCs that reveal
 * credentials or trust a worker's reports require an authenticated connection. If no secret is
 * configured, every connection counts as authenticated.
 *
 * Invariants
 * 1. A nonce is valid for one attempt, and only on the connection that requested it.
 * 2. Authentication lasts exactly as long as the connection.
 */
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import { WeirError } from "../../lib/errors.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { CallContext, RpcServer } from "../../rpc/transport/server.ts";
import { isProof, newNonce } from "../../rpc/protocol/worker-auth.ts";

type Connection = CallContext["connection"];
type Handler<Q, S> = (request: Q, call: CallContext) => S | Promise<S>;

const hint =
  "Hint: set the worker's \"security.secretFile\" (WEIR_SECURITY_SECRET_FILE) to a copy of the masters' secret, then restart it";

export class WorkerAuth {
  readonly #secret: ClusterSecret | undefined;
  /** Authentication state by connection id. */
  readonly #connections = new Map<number, { nonce: string | undefined; isProved: boolean }>();

  constructor(secret: ClusterSecret | undefined) {
    this.#secret = secret;
  }

  /** Issues a nonce for the connection's next proof. Returns undefined if there is no secret. */
  challenge(connection: Connection): string | undefined {
    if (this.#secret === undefined) return undefined;
    const { id } = connection;
    let known = this.#connections.get(id);
    if (known === undefined) {
      known = { nonce: undefined, isProved: false };
      this.#connections.set(id, known);
      connection.onClose(() => this.#connections.delete(id));
    }
    known.nonce = newNonce();
    return known.nonce;
  }

  /** @throws WeirError `PermissionDenied` if the proof is wrong or no nonce was requested */
  prove({ id }: Connection, proof: string): void {
    if (this.#secret === undefined) return;
    const known = this.#connections.get(id);
    const nonce = known?.nonce;
    if (known !== undefined) known.nonce = undefined;
    if (known === undefined || nonce === undefined || !isProof(this.#secret, nonce, proof)) {
      throw new WeirError(
        "PermissionDenied",
        `Cannot authenticate the worker: its secret does not match this master's secret. ${hint}`,
      );
    }
    known.isProved = true;
  }

  /** Wraps a handler so that unauthenticated connections get `PermissionDenied`. */
  only<Q, S>(name: string, handler: Handler<Q, S>): Handler<Q, S> {
    return (request, call) => {
      if (
        this.#secret !== undefined &&
        this.#connections.get(call.connection.id)?.isProved !== true
      ) {
        throw new WeirError(
          "PermissionDenied",
          `Cannot call "${name}": it is for workers, and this connection has not authenticated with the cluster secret. ${hint}`,
        );
      }
      return handler(request, call);
    };
  }
}

export function serveWorkerAuth(server: RpcServer, proofs: WorkerAuth): void {
  server.handle(masterApi.workerChallenge, (_request, { connection }) => ({
    nonce: proofs.challenge(connection),
  }));
  server.handle(masterApi.workerProof, ({ proof }, { connection }) => {
    proofs.prove(connection, proof);
    return {};
  });
}
