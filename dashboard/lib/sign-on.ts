/**
 * Single sign-on. The state, nonce and PKCE verifier stay in this tab's session storage during the
 * visit to the provider, so a link from someone else cannot sign the tab in.
 */
import { api, ApiError } from "./api.ts";
import { session, signIn, signOut } from "./session.ts";

const pendingKey = "weir.signOn";
/** The token that this tab got. One from a link or the form may be in use elsewhere. */
const ownTokenKey = "weir.signOnToken";
const revocationTimeoutMs = 10_000;
let revocation: Promise<unknown> = Promise.resolve();

function post<T>(step: string, body: object, signal?: AbortSignal): Promise<T> {
  return api<T>(`/sign-on/${step}`, { method: "POST", body, ...(signal && { signal }) });
}

export async function hasSignOn(): Promise<boolean> {
  return (await post<{ hasSingleSignOn: boolean }>("options", {})).hasSingleSignOn;
}

/** Leaves the page for the provider. */
export async function beginSignOn(): Promise<void> {
  try {
    const redirectUri = new URL(".", location.href).href;
    const { url, checks } = await post<{ url: string; checks: object }>("begin", { redirectUri });
    sessionStorage.setItem(pendingKey, JSON.stringify({ checks, hash: location.hash }));
    location.assign(url);
  } catch (error) {
    signOut(ApiError.from(error).message);
  }
}

/** If the provider has sent the browser back, signs in and returns to the screen that was open. */
export async function finishSignOn(): Promise<void> {
  const url = new URL(location.href);
  if (!url.searchParams.has("state")) return;
  history.replaceState(null, "", url.pathname);
  const pending = sessionStorage.getItem(pendingKey);
  if (pending === null) return;
  sessionStorage.removeItem(pendingKey);
  const { checks, hash } = JSON.parse(pending) as { checks: object; hash: string };
  if (hash !== "") location.replace(hash);
  try {
    const { token } = await post<{ token: string }>("finish", { url, checks });
    sessionStorage.setItem(ownTokenKey, token);
    signIn(token);
  } catch (error) {
    signOut(ApiError.from(error).message);
  }
}

/** Signs out, and revokes the token if this tab got it through single sign-on. */
export function endSession(): void {
  const token = sessionStorage.getItem(ownTokenKey);
  sessionStorage.removeItem(ownTokenKey);
  signOut();
  if (token === null) return;
  const signal = AbortSignal.timeout(revocationTimeoutMs);
  revocation = post("end", { token }, signal).catch((error: unknown) => {
    const { message } = ApiError.from(error);
    if (session.value.token === "") signOut(`The token was not revoked. ${message}`);
  });
}

/** Resolves once `endSession` has no request left that a reload would abort. */
export function whenRevoked(): Promise<unknown> {
  return revocation;
}
