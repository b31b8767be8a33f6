// Calls the node that served the page.

// The token is kept for this tab only, and is never sent as a cookie.
export const token = {
  get: () => sessionStorage.getItem('token'),
  set: (value) => sessionStorage.setItem('token', value),
  clear: () => sessionStorage.removeItem('token'),
};

// session.demo becomes true once a response has come through the proxy of kvnode demo.
export const session = { demo: false };

// request returns the JSON response, or throws an Error with the HTTP status, if there is one. It
// posts body if that is given. In the demo, node selects the node that handles the request.
// With raw, it returns the bytes of the response.
export async function request(path, { body, node, raw } = {}) {
  const headers = {};
  if (token.get()) headers.Authorization = `Bearer ${token.get()}`;
  if (node) headers['Cambium-Demo-Node'] = node;
  if (body) headers['Content-Type'] = 'application/json';
  let response;
  try {
    response = await fetch(path, {
      method: body ? 'POST' : 'GET',
      headers,
      body: body && JSON.stringify(body),
      signal: AbortSignal.timeout(body || raw ? 40_000 : 10_000),
    });
  } catch {
    throw Object.assign(new Error('the node did not answer'), { unknown: Boolean(body) });
  }
  session.demo ||= response.headers.has('Cambium-Demo');
  if (response.ok && raw) return new Uint8Array(await response.arrayBuffer());
  const result = await response.json().catch(() => null);
  if (response.ok && result) return result;
  throw Object.assign(new Error(result?.message ?? `unexpected response ${response.status}`), {
    status: response.status,
    unknown: Boolean(body) && result?.outcome !== 'FAILED', // the write may have been applied
  });
}

export const api = (name, options) => request(`/console/api/${name}`, options);

// watch calls onChange once the key at path has a value, and after each later change. path has a
// query. It throws once a request fails or signal is aborted. A hidden tab stops watching, because
// a browser has only a few connections to each host.
export async function watch(path, signal, onChange) {
  const headers = token.get() ? { Authorization: `Bearer ${token.get()}` } : {};
  headers['If-None-Match'] = '"absent"';
  while (!document.hidden) {
    const response = await fetch(`${path}&wait=5s`, { method: 'HEAD', headers, signal });
    if (!response.headers.has('ETag')) break;
    if (response.status !== 304) onChange();
    headers['If-None-Match'] = response.headers.get('ETag');
  }
  throw new Error('the watch has ended');
}
