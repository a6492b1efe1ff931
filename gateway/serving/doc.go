// Package serving builds TLS configurations from certificate files, and reloads the files when they change. It also
// serves the pages /flagz and /statusz. It wraps k8s.io/apiserver, which does most of the work.
//
// # Files
//
//	tls.go          the first load of the files, and the configurations for listeners and outgoing connections
//	reload.go       the loop that reloads changed files
//	verify.go       checks of the other side's certificate: its chain, names and address
//	peercheck.go    what peers would make of a renewed certificate, and of a client's
//	connections.go  the open connections, and those of them that could not be made again
//	gate.go         refusal of clients that the files admit, also of those that are connected
//	ca_file.go      the file of trusted CAs
//	revoked.go      the file of revoked certificates
//	clientcerts.go  the expiry of the clients' certificates
//	expiration.go   the validity periods of this member's certificates
//	selfsigned.go   creation of a self-signed certificate
//	pages.go        /flagz and /statusz
//
// # Invariants
//
//  1. If a file cannot be loaded, the error is logged and the previous contents stay in use.
//  2. A change to a file closes no connection. New connections always use the newest loaded files. If client
//     certificates are required, TLS sessions are not resumed, because a resumed session would not be checked
//     against a new CA file.
//  3. A list of revoked certificates stays in force if its file becomes unreadable.
//
// The methods of the type [TLS] may be called concurrently. Call [TLS.Run] only once.
package serving
