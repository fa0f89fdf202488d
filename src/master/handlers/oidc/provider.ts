/**
 * Talks to the OpenID provider. Claims come only from the provider's own endpoints, whose TLS
 * certificate authenticates them (OpenID Connect Core, section 3.1.3.7). No client or gateway can
 * submit an ID token.
 */
import type * as OpenId from "openid-client";
import type { OidcConfig } from "../../../lib/config/oidc-config.ts";
import { WeirError } from "../../../lib/errors.ts";
import { createFetch } from "../../../lib/proxy/dispatcher.ts";
import { type Claims, claimOf } from "./mapping.ts";

export type Grant = OpenId.TokenEndpointResponse & OpenId.TokenEndpointResponseHelpers;
type Checks = Readonly<Record<"state" | "nonce" | "codeVerifier", string>>;

/** OAuth errors that concern one login. Others, such as `invalid_client`, must not end any. */
const denials = ["invalid_grant", "access_denied", "expired_token", "interaction_required"];

/** All methods throw `Unauthenticated` if the provider denies a login, and else `Unavailable`. */
export class Provider {
  readonly #settings: OidcConfig;
  readonly #scope: string;
  readonly #fetch = createFetch();
  #discovered: OpenId.Configuration | undefined;

  constructor(settings: OidcConfig) {
    this.#settings = settings;
    this.#scope = [...new Set(["openid", ...settings.scopes])].join(" ");
  }

  /** Starts the authorization code flow with PKCE (RFC 7636). */
  beginBrowser(redirectUri: string): Promise<{ url: string; checks: Checks }> {
    return this.#use(async (openId, client) => {
      const [state, nonce] = [openId.randomState(), openId.randomNonce()];
      const codeVerifier = openId.randomPKCECodeVerifier();
      const { href } = openId.buildAuthorizationUrl(client, {
        redirect_uri: redirectUri,
        scope: this.#scope,
        code_challenge: await openId.calculatePKCECodeChallenge(codeVerifier),
        code_challenge_method: "S256",
        state,
        nonce,
      });
      return { url: href, checks: { state, nonce, codeVerifier } };
    });
  }

  finishBrowser(url: string, checks: Checks): Promise<Grant> {
    return this.#use((openId, client) =>
      openId.authorizationCodeGrant(client, new URL(url), {
        expectedState: checks.state,
        expectedNonce: checks.nonce,
        pkceCodeVerifier: checks.codeVerifier,
      }),
    );
  }

  /** Starts the device authorization flow (RFC 8628). */
  beginDevice() {
    return this.#use(async (openId, client) => {
      const response = await openId.initiateDeviceAuthorization(client, { scope: this.#scope });
      return {
        deviceCode: response.device_code,
        userCode: response.user_code,
        url: response.verification_uri_complete ?? response.verification_uri,
        intervalMs: Math.ceil(1000 * (response.interval ?? 5)),
        lifetimeMs: Math.ceil(1000 * response.expires_in),
      };
    });
  }

  pollDevice(deviceCode: string): Promise<Grant | "authorization_pending" | "slow_down"> {
    return this.#use(async (openId, client) => {
      try {
        const type = "urn:ietf:params:oauth:grant-type:device_code";
        return await openId.genericGrantRequest(client, type, { device_code: deviceCode });
      } catch (thrown) {
        const { error } = thrown as { error?: string };
        if (error === "authorization_pending" || error === "slow_down") return error;
        throw thrown;
      }
    });
  }

  refresh(refreshToken: string): Promise<Grant> {
    return this.#use((openId, client) => openId.refreshTokenGrant(client, refreshToken));
  }

  /**
   * Returns the claims of the ID token, and those from the UserInfo endpoint if it lacks any that
   * the settings use. A refresh, which need not return an ID token, names the `subject`.
   */
  claimsOf(grant: Grant, subject = grant.claims()?.sub): Promise<Claims> {
    return this.#use(async (openId, client) => {
      if (subject === undefined) throw new Error("it sent no ID token");
      const claims = grant.claims() ?? { sub: subject };
      if (claims.sub !== subject) throw new Error("it sent the ID token of another subject");
      const { nameClaim, uidClaim = "sub", gidClaim = "sub", rules } = this.#settings;
      const used = [nameClaim, uidClaim, gidClaim, ...rules.map(({ claim }) => claim)];
      const isComplete = used.every((name) => claimOf(claims, name) !== undefined);
      if (isComplete || client.serverMetadata().userinfo_endpoint === undefined) return claims;
      return { ...claims, ...(await openId.fetchUserInfo(client, grant.access_token, subject)) };
    });
  }

  async #use<T>(request: (openId: typeof OpenId, client: OpenId.Configuration) => Promise<T>) {
    const { issuer } = this.#settings;
    if (issuer === undefined) {
      const hint = "Hint: an admin can set security.oidc, or issue a token with weir token create";
      throw new WeirError("NotSupported", `Cannot sign in: single sign-on is off. ${hint}`);
    }
    const openId = await import("openid-client");
    try {
      return await request(openId, (this.#discovered ??= await this.#discover(openId, issuer)));
    } catch (thrown) {
      // The error is not kept as the cause, because it may contain a response with tokens.
      const { error, error_description, message, cause } = thrown as OpenId.ResponseBodyError;
      const detail = error_description ?? (cause instanceof Error ? cause.message : undefined);
      const reason = (error ?? message) + (detail === undefined ? "" : ` (${detail})`);
      throw denials.includes(error)
        ? new WeirError("Unauthenticated", `Cannot sign in: the provider answered ${reason}`)
        : new WeirError("Unavailable", `Cannot use the provider "${issuer}": ${reason}`);
    }
  }

  #discover(openId: typeof OpenId, issuer: string): Promise<OpenId.Configuration> {
    const { clientId, clientSecret } = this.#settings;
    const authenticate: OpenId.ClientAuth = (server, ...request) => {
      const takesPost =
        server.token_endpoint_auth_methods_supported?.includes("client_secret_post");
      const withSecret = takesPost ? openId.ClientSecretPost : openId.ClientSecretBasic;
      const method = clientSecret ? withSecret(clientSecret) : openId.None();
      method(server, ...request);
    };
    // oxlint-disable-next-line typescript/no-deprecated -- The settings allow http only on loopback.
    const execute = issuer.startsWith("http:") ? [openId.allowInsecureRequests] : [];
    const options = { execute, [openId.customFetch]: this.#fetch };
    return openId.discovery(new URL(issuer), clientId, undefined, authenticate, options);
  }
}
