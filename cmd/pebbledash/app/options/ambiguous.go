package options

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
)

// validateLists refuses the lists that mean one thing to their reader, and another to etcd. Either meaning could let in
// somebody whom the operator has shut out.
func (c CompletedOptions) validateLists() (errs []error) {
	security := c.o.Security
	isPlain := func(u url.URL) bool { return !Secure(u) }
	hasEffect := map[string]bool{
		"client-cert-allowed-cn":       security.Client.TrustedCAFile != "",
		"client-cert-allowed-hostname": security.Client.TrustedCAFile != "",
		"peer-cert-allowed-cn":         security.Peer.TrustedCAFile != "",
		"peer-cert-allowed-hostname":   security.Peer.TrustedCAFile != "",
		"host-whitelist":               slices.ContainsFunc(slices.Concat(c.o.Client.ListenURLs, c.o.Client.ListenHTTPURLs), isPlain),
	}
	visitFlags(c.o.flags, func(flag *pflag.Flag) {
		if kept := flagforms.KeptByEtcd(flag); len(kept) > 0 && isEtcdFlag(flag.Name) {
			errs = append(errs, fmt.Errorf("--%s is given more than once, and etcd would ignore the last one and keep %s; give the flag once",
				flag.Name, strings.Join(kept, ",")))
		}
		if !flag.Changed || !hasEffect[flag.Name] {
			return
		}
		text := flagforms.LastText(flag)
		names, err := elementsOf(text)
		if err == nil && len(names) == 0 {
			errs = append(errs, fmt.Errorf("--%s is empty, so etcd would accept no name; list the names, or remove the flag to accept all", flag.Name))
		} else if isEtcdFlag(flag.Name) && strings.Contains(flag.Name, "-allowed-") && hasBlankAroundName(text) {
			errs = append(errs, fmt.Errorf("--%s has a blank around a name, so etcd would refuse that name; remove the blank, or the name", flag.Name))
		}
	})
	return errs
}

// hasBlankAroundName ignores lists with quotation marks, which etcd does not have.
func hasBlankAroundName(list string) bool {
	hasBlank := func(name string) bool { return name != strings.TrimSpace(name) }
	return !strings.Contains(list, `"`) && slices.ContainsFunc(strings.Split(list, ","), hasBlank)
}
