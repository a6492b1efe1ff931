package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/storage/member"
)

// services lists the SRV services to look up, and the URL scheme to use for each.
var services = [2]struct{ name, scheme string }{{"etcd-server-ssl", "https"}, {"etcd-server", "http"}}

// findInDomain finds the members in the SRV records of a domain. The domain needs records for etcd-server-ssl,
// etcd-server or both.
func findInDomain(ctx context.Context, cfg Config) (Cluster, error) {
	resolver := cmp.Or(cfg.Resolver, net.DefaultResolver)
	ownAddrs, err := addressesOf(ctx, resolver, cfg)
	if err != nil {
		return Cluster{}, err
	}
	records, err := lookUpServices(ctx, resolver, cfg)
	if err != nil {
		return Cluster{}, err
	}
	found := Cluster{Token: cfg.ClusterToken}
	var members []string
	for i, service := range services {
		for _, record := range records[i] {
			host := net.JoinHostPort(strings.TrimSuffix(record.Target, "."), strconv.Itoa(int(record.Port)))
			members = append(members, host+"="+service.scheme+"://"+host)
			address, err := member.ResolveTCPWith(ctx, resolver, host)
			if err != nil {
				cfg.Logger.Warn("an SRV record names a host that cannot be resolved", "host", host, "error", err)
			}
			switch scheme := ownAddrs[address]; scheme {
			case "":
			case service.scheme:
				if found.Self != "" && found.Self != host {
					// Two records point to this member. Both would become voters, but only one voter would ever start.
					return Cluster{}, fmt.Errorf("--discovery-srv=%s lists this member twice, as %s and %s: remove one of the records",
						cfg.SRV, found.Self, host)
				}
				found.Self = host
			default:
				return Cluster{}, fmt.Errorf("--discovery-srv=%s lists this member as %s://%s, but --initial-advertise-peer-urls "+
					"uses the scheme %s for that address",
					cfg.SRV, service.scheme, host, scheme)
			}
		}
	}
	slices.Sort(members)
	found.Members = strings.Join(slices.Compact(members), ",")
	cfg.Logger.Info("found the members of the cluster in DNS", "domain", cfg.SRV, "members", found.Members)
	if found.Self == "" {
		return Cluster{}, fmt.Errorf("--discovery-srv=%s lists the members %s, but none of them matches --initial-advertise-peer-urls", cfg.SRV, found.Members)
	}
	return found, nil
}

// lookUpServices returns the SRV records of the services etcd-server-ssl and etcd-server. It allows one of the two
// services to have no records. Any other lookup error is fatal, because members that see different records could form
// different clusters.
func lookUpServices(ctx context.Context, resolver *net.Resolver, cfg Config) (records [2][]*net.SRV, _ error) {
	var names [2]string
	var errs [2]error
	domain := cfg.SRV
	for i, service := range services {
		names[i] = strings.TrimSuffix(service.name+"-"+cfg.ServiceName, "-")
		var answered string
		answered, records[i], errs[i] = resolver.LookupSRV(ctx, names[i], "tcp", cfg.SRV)
		// The resolver may have expanded cfg.SRV with its search list. Keep the full domain for the retry below.
		rooted, ok := strings.CutPrefix(strings.ToLower(answered), strings.ToLower("_"+names[i]+"._tcp."))
		// A CNAME can lead to an unrelated domain, so accept only a domain that begins with cfg.SRV.
		if ok && strings.HasPrefix(rooted, strings.ToLower(strings.TrimSuffix(cfg.SRV, "."))+".") {
			domain = rooted
		}
	}
	if len(records[0])+len(records[1]) == 0 {
		return records, fmt.Errorf("--discovery-srv=%s: found no SRV records: %w", cfg.SRV, errors.Join(errs[:]...))
	}
	for i, err := range errs {
		if err == nil {
			continue
		}
		// This lookup failed, but the lookup of the other service returned records. The resolver tries each domain in
		// its search list, so the error may come from an irrelevant domain. Repeat the failed lookup in exactly the
		// domain where the records were found.
		_, records[i], err = resolver.LookupSRV(ctx, names[i], "tcp", domain)
		if dns, ok := errors.AsType[*net.DNSError](err); err != nil && (!ok || !dns.IsNotFound) {
			return records, fmt.Errorf("--discovery-srv=%s: an SRV lookup failed "+
				"(to bypass the DNS search list, end the domain with a dot): %w", cfg.SRV, err)
		}
	}
	return records, nil
}

// addressesOf resolves this member's peer URLs. It returns a map from each ip:port to the scheme of its URL.
func addressesOf(ctx context.Context, resolver *net.Resolver, cfg Config) (map[string]string, error) {
	ownAddrs := map[string]string{}
	for _, u := range cfg.PeerURLs {
		address, err := member.ResolveTCPWith(ctx, resolver, u.Host)
		if err != nil {
			return nil, fmt.Errorf("--initial-advertise-peer-urls: %w", err)
		}
		ownAddrs[address] = u.Scheme
	}
	return ownAddrs, nil
}
