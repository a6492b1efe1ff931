// Package httpaccess keeps web pages from reaching a member through a user's browser, unless --cors names their origin.
//
// A page has two ways to a member:
//
//   - It sends a request to the member's address. The browser then names the page in the Origin header. It omits that
//     header only where the page can neither write nor read the answer.
//   - It points its own domain name at the member (DNS rebinding). The browser then takes the member for the page's own
//     site. This needs a URL without TLS, and a host name that the page's owner controls.
//
// A [Policy] refuses both. Programs other than browsers may call the member by any name, unless --host-whitelist is set.
//
// Package gateway applies a Policy to the client ports and the metrics listeners. Authentication is in gateway/internal/users.
//
// All methods may be called concurrently.
package httpaccess
