/**
 * The token and its user. The token is kept in session storage: it survives a reload, ends with the
 * tab, and unlike a cookie is never sent with a request that another site causes.
 */
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Whoami } from "../../src/api/schemas/whoami.ts";
import { Store } from "./store.ts";

const storageKey = "weir.token";
const refusalKey = "weir.refusal";

/** `token` is empty when signed out. `refusal` says why the gateway refused the last token. */
export const session = new Store({
  token: sessionStorage.getItem(storageKey) ?? "",
  refusal: sessionStorage.getItem(refusalKey) ?? "",
});
sessionStorage.removeItem(refusalKey);

export function signIn(token: string): void {
  // fetch() throws on other characters in a header, which would look like a network failure.
  if (!/^[!-~]+$/.test(token)) {
    signOut("This is not a token. Check what you copied.");
    return;
  }
  sessionStorage.setItem(storageKey, token);
  session.value = { token, refusal: "" };
}

export function signOut(refusal = ""): void {
  sessionStorage.removeItem(storageKey);
  session.value = { token: "", refusal };
}

/** Reloads the page. Only the token and the refusal survive that. */
export function reloadPage(): void {
  if (session.value.refusal !== "") sessionStorage.setItem(refusalKey, session.value.refusal);
  location.reload();
}

export const UserContext = createContext<Whoami | undefined>(undefined);

/** Returns the signed-in user. Every screen has one. */
export function useUser(): Whoami {
  return useContext(UserContext)!;
}
