// Obtains and ends the token of this tab. Each tab stores its own, so a new tab asks the open ones.

import { ApiError, getToken, send, setToken } from "./api.js";

/** A proxy can serve the consoles of several nodes under one origin. */
const tabs = new BroadcastChannel(`ankusa.session ${location.pathname}`);

/**
 * Shares the token with the other tabs of this console.
 * @param {{ onToken: () => void, onSignOut: () => void }} listeners for what another tab does
 */
export function shareToken({ onToken, onSignOut }) {
  let isAsking = !getToken();
  tabs.onmessage = ({ data: { type, token } }) => {
    const own = getToken();
    if (type === "request" && own) tabs.postMessage({ type: "offer", token: own });
    if (type === "sign-out" && token === own) onSignOut();
    if (type !== "offer" || !isAsking) return;
    isAsking = false;
    if (own) return;
    setToken(token);
    onToken();
  };
  if (isAsking) tabs.postMessage({ type: "request" });
}

/**
 * Exchanges the token of a sign-in link for a session. If that fails, the tab keeps the token that it has.
 * @param {string} token
 */
export async function useLink(token) {
  try {
    /** @type {Api["SignIn"]} */
    const session = await send("POST", "access/sessions", undefined, { token });
    setToken(session.token);
  } catch (cause) {
    if (!(cause instanceof ApiError && cause.status === 401)) throw cause;
    throw new Error("This link was used, has expired or is for another node.", { cause });
  }
}

/** Ends the session in all tabs and on the node. Throws if the node may still accept its token. */
export async function signOut() {
  const token = getToken();
  setToken(null);
  if (!token) return;
  tabs.postMessage({ type: "sign-out", token });
  try {
    await send("DELETE", "access/sessions", undefined, { token });
  } catch (cause) {
    // A token of the configuration has no session, and an unknown session has already ended.
    if (cause instanceof ApiError && (cause.code === "wrong_token_type" || cause.status === 401)) return;
    const text = "This browser is signed out, but the node did not confirm it. The session may last up to 12 hours.";
    throw new Error(text, { cause });
  }
}
