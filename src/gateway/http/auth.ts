/** Authenticates API requests, and lends each handler the client of its caller. */
import type { FastifyRequest } from "fastify";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { insecurePrincipal } from "../../security/principal.ts";
import type { Gateway } from "../context.ts";
import type { Api } from "./api.ts";
import { refuseForeignPages } from "./browser-policy.ts";

/** Protects all routes that are added to `api` afterwards. */
export function requireCaller(api: Api, gateway: Gateway): void {
  const { clients, quorum } = gateway;
  api.decorateRequest("client");
  api.decorateRequest("user");
  api.decorateRequest("token", "");

  api.addHook("onRequest", async (request) => {
    if (request.routeOptions.config.tokenInForm === true) return;
    await admit(
      gateway,
      request,
      /^Bearer +(\S+)$/i.exec(request.headers.authorization ?? "")?.[1],
    );
  });

  api.addHook("onRoute", (route) => {
    const { handler, config: { health = false, tokenInForm = false } = {} } = route;
    route.handler = async function (request, reply) {
      if (tokenInForm) await admit(gateway, request, (request.body as { token?: string }).token);
      refuseIgnoredCondition(request);
      // The idle timeout is meant for a stalled peer, not for one that waits for a slow operation.
      reply.raw.on("timeout", () => {
        if (!request.raw.complete || reply.raw.writableLength > 0) reply.raw.destroy();
      });
      const result = clients.use(request.token, async (client) => {
        request.client = client;
        return await handler.call(this, request, reply);
      });
      // A change is awaited even without a quorum, because it may still take effect.
      const isRead = request.method === "GET" || request.method === "HEAD";
      if (health || !isRead) return result;
      return quorum.unlessLost(result).catch((error: unknown) => {
        if (reply.raw.headersSent) return result;
        throw error;
      });
    };
  });
}

/** A caller who makes a change conditional must never get an unconditional one. */
function refuseIgnoredCondition({ method, headers, routeOptions }: FastifyRequest): void {
  if (method === "GET" || routeOptions.schema?.headers !== undefined) return;
  const name = ["if-match", "if-none-match", "if-unmodified-since"].find((each) => each in headers);
  if (name === undefined) return;
  throw new WeirError(
    "NotSupported",
    `Cannot apply the header "${name}" to this route: it does not support conditional requests`,
  );
}

async function admit(
  { config, tokens, clients, quorum }: Gateway,
  request: FastifyRequest,
  token: string | undefined,
): Promise<void> {
  if (config.security.insecure) {
    refuseForeignPages(request, config.gateway);
    request.user = insecurePrincipal;
  } else if (token === undefined) {
    throw new WeirError(
      "Unauthenticated",
      'Cannot authenticate: expected the header "Authorization: Bearer TOKEN". ' +
        "Hint: an admin can issue a token with weir token create",
    );
  } else {
    request.token = token;
    request.user = await tokens.verify(token).catch((error: unknown) => {
      if (hasCode(error, "Unauthenticated")) clients.evict(token);
      throw error;
    });
  }
  if (request.routeOptions.config.health !== true) await quorum.require();
}
