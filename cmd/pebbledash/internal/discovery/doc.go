// Package discovery finds the members of a new cluster if --initial-cluster does not name them. Like etcd, it uses
// either DNS SRV records or a discovery service: an etcd or Pebbledash cluster in which the members register
// themselves.
//
// Every member must derive the same list of members, but DNS provides no member names. So a member found in DNS is
// named after its address until it publishes its real name.
package discovery
