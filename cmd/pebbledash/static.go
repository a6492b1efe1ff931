//go:build static

// A statically linked C library cannot load its name resolution (NSS) modules. Static builds therefore use Go's
// resolver, as etcd's releases do.
//go:debug netdns=go

package main
