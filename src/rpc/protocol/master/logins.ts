/** The master's RPC methods for single sign-on, and the others that need no credential. */
import { boolean, optional, struct, text, unsigned } from "../../../lib/codec/schema.ts";
import { method } from "../../tcp/method.ts";
import { joinCluster } from "../hosts.ts";
import { sessionId } from "../ids.ts";
import { nothing } from "./fields.ts";

/** The browser keeps these while it visits the provider, so that servers keep no state. */
const checks = struct({ state: text, nonce: text, codeVerifier: text });
const signedIn = struct({ token: text, name: text, role: text, isRenewable: boolean });

/** Anyone who can reach a master may call these. Each request carries its own proof. */
export const publicApi = {
  loginOptions: method("loginOptions", nothing, struct({ hasSingleSignOn: boolean })),
  beginBrowserLogin: method(
    "beginBrowserLogin",
    struct({ redirectUri: text }),
    struct({ url: text, checks }),
  ),
  /** `url` is the address to which the provider has sent the browser back. */
  finishBrowserLogin: method("finishBrowserLogin", struct({ url: text, checks }), signedIn),
  beginDeviceLogin: method(
    "beginDeviceLogin",
    nothing,
    struct({
      deviceCode: text,
      userCode: text,
      url: text,
      intervalMs: unsigned(),
      lifetimeMs: unsigned(),
    }),
  ),
  /** Polls the provider once. `signedIn` is absent until the user has confirmed the code. */
  finishDeviceLogin: method(
    "finishDeviceLogin",
    struct({ deviceCode: text }),
    struct({ signedIn: optional(signedIn), isTooFast: boolean }),
  ),
  /** Revokes a token from single sign-on, even a lapsed one. Ignores all other tokens. */
  logout: method("logout", struct({ token: text }), nothing),
  /**
   * Renews a session whose client has no valid token, with the key from `openSession`. Fails with
   * `SessionExpired` after `security.lapseGraceMs`, or once the user is removed.
   */
  holdSession: method("holdSession", struct({ session: sessionId, holdKey: text }), nothing),
  joinCluster,
};
