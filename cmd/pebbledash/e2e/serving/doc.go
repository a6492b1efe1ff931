// Package serving tests a member's listeners from outside: TLS with certificates and CAs that
// change under load, self-signed certificates, and the pages for operators. It needs a server
// binary (see package server).
package serving
