package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/route"
)

// quotaList holds the quotas that apply at one member.
type quotaList []*historypb.Quota

// find returns the entry for a prefix, or nil.
func (all quotaList) find(prefix string) *historypb.Quota {
	if i := slices.IndexFunc(all, func(e *historypb.Quota) bool { return e.Prefix == prefix }); i >= 0 {
		return all[i]
	}
	return nil
}

// stoppedBy returns a control plane or a group that a change would leave above its quota, and that quota. It returns nil
// if there is none.
func (all quotaList) stoppedBy(r *historypb.SetQuotaRequest) (stopped *historypb.Quota, quotaBytes int64) {
	quotaBytes = r.QuotaBytes
	if r.Unset {
		quotaBytes = all.find(r.Prefix).GetUnsetQuotaBytes()
	}
	for _, e := range all {
		isAffected := e.Prefix == r.Prefix || (r.Prefix == "" && e.Origin == controlplanes.OriginDefault)
		if isAffected && quotaBytes > 0 && quotaBytes < e.UsedBytes && quotaBytes != e.QuotaBytes {
			return e, quotaBytes
		}
	}
	return nil, 0
}

// stored returns the quotas from "quota set", as rows of [controlplanes.Table].
func (all quotaList) stored() map[string]string {
	rows := map[string]string{}
	for _, e := range all {
		if e.Origin == controlplanes.OriginCommand {
			row := controlplanes.Row(route.Prefix(e.Prefix), e.QuotaBytes)
			rows[row.Key] = string(row.Value)
		}
	}
	return rows
}

// warnOfExceededQuotas names the control planes and the groups that are larger than their quotas.
func warnOfExceededQuotas(out io.Writer, all quotaList) {
	for _, e := range all {
		if e.QuotaBytes > 0 && e.UsedBytes > e.QuotaBytes {
			fmt.Fprintf(out, "warning: %s holds %s, so its quota of %s stops its writes; to raise it, run \"pebbledash quota set %s SIZE\"\n",
				e.Prefix, bytesize.Binary(e.UsedBytes), bytesize.Binary(e.QuotaBytes), e.Prefix)
		}
	}
}

// warnOfLostQuotas prints a warning, and the commands that store the given rows of [controlplanes.Table] again. It prints
// nothing if there are no rows.
func warnOfLostQuotas(out io.Writer, warning string, rows map[string]string) {
	if len(rows) > 0 {
		fmt.Fprintln(out, "warning: "+warning)
	}
	for _, key := range slices.Sorted(maps.Keys(rows)) {
		fmt.Fprintln(out, "    pebbledash quota set", cmp.Or(string(controlplanes.PrefixOfRow(key)), defaultQuotaName), rows[key])
	}
}

// warnOfMigratedQuotas compares the quotas in the two clusters of a migration, which copies none.
func warnOfMigratedQuotas(ctx context.Context, out io.Writer, from, to migrate.Endpoint) {
	ctx, cancel := context.WithTimeout(ctx, quotaTimeout)
	defer cancel()
	ask := func(e migrate.Endpoint) quotaList {
		resp, err := askQuotas(ctx, dialConfigOf(e))
		if err != nil && !errors.Is(err, errNoQuotaService) {
			fmt.Fprintf(out, "warning: cannot check the quotas; see \"pebbledash quota list\": %v\n", err)
		}
		return resp.GetQuotas()
	}
	source := ask(from)
	destination := ask(to)
	warnOfExceededQuotas(out, destination)
	source = slices.DeleteFunc(source, func(e *historypb.Quota) bool {
		there := destination.find(e.Prefix)
		return there != nil && there.QuotaBytes == e.QuotaBytes
	})
	warnOfLostQuotas(out, "a migration copies no stored quotas; run this against the new cluster:", source.stored())
}

// dialConfigOf returns the configuration for a single question to one side of a migration.
func dialConfigOf(e migrate.Endpoint) dial.Config {
	cfg := dial.Config{Endpoints: e.URLs, User: e.User, Password: e.Password, DialTimeout: askTimeout}
	// Package dial refuses a TLS configuration for a plain URL.
	if secure := slices.DeleteFunc(slices.Clone(e.URLs), isPlainURL); len(secure) > 0 {
		cfg.Endpoints = secure
		cfg.TLS = e.TLS
	}
	return cfg
}

func isPlainURL(url string) bool { return strings.HasPrefix(strings.ToLower(url), "http://") }
