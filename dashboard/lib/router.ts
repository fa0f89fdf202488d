/** Routes live in the URL fragment, such as `#/files?path=/data`, so every view can be linked. */
import { createContext } from "preact";
import { signIn } from "./session.ts";
import { Store, useStore } from "./store.ts";

export type Query = Readonly<Record<string, string | number | boolean | undefined>>;

export interface Route {
  readonly path: string;
  readonly query: URLSearchParams;
}

/** Appends the parameters that are not undefined. */
export function withQuery(path: string, query: Query = {}): string {
  const pairs = Object.entries(query).flatMap(([name, value]) =>
    value === undefined ? [] : [[name, String(value)]],
  );
  const text = new URLSearchParams(pairs).toString().replaceAll("%2F", "/");
  return text === "" ? path : `${path}?${text}`;
}

export function href(path: string, query?: Query): string {
  return `#${withQuery(path, query)}`;
}

export function navigate(path: string, query?: Query): void {
  location.hash = href(path, query);
}

/** Parses the fragment. A sign-in link is consumed, and replaced in the tab's history. */
function readLocation(): Route {
  const token = /^#token=(.*)/.exec(location.hash)?.[1];
  if (token !== undefined) {
    history.replaceState(null, "", "#/");
    signIn(token);
  }
  const [path, ...query] = location.hash.slice(1).split("?");
  return { path: path || "/", query: new URLSearchParams(query.join("?")) };
}

const route = new Store(readLocation());
addEventListener("hashchange", () => (route.value = readLocation()));

export function useRoute(): Route {
  return useStore(route);
}

/** The paths of the screens that the user may open. */
export const OpenScreens = createContext<readonly string[]>([]);

/** Removes the parameters, which can name private files, from the address. */
export function clearQuery(): void {
  history.replaceState(null, "", href(route.value.path));
  route.value = readLocation();
}

/**
 * Marks this entry of the tab's history as the user's, and returns false if it is another's. A page
 * cannot delete entries, so the Back button leads to the files that the previous user has opened.
 */
export function claimEntry(user: string): boolean {
  // Browsers limit the rate of changes, which the arrow keys in a graph would exceed.
  if (history.state === null && route.value.query.has("path")) history.replaceState(user, "");
  return (history.state ?? user) === user;
}
