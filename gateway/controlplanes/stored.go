package controlplanes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// Table is the table of records with the quotas that were set at run time. A row's key is a prefix, defaultRow, or
// GroupTag and a name. Its value is the number of bytes in decimal. This is part of the file format, and should not be
// changed.
const Table = snapshot.QuotasTable

const defaultRow = "*"

// GroupTag and the name of a raft group stand for that group's quota, in place of a prefix. No prefix begins like this, so
// a member that knows only control planes applies such a quota to none.
const GroupTag = "group:"

// The values of historypb.Quota.Origin.
const (
	OriginCommand = "command"
	OriginFlag    = "flag"
	OriginDefault = "default"
	// OriginBuiltIn is for a raft group whose quota nobody has set.
	OriginBuiltIn = "built-in"
)

// Row returns the row of [Table] for a quota. The prefix "" stands for the default.
func Row(prefix route.Prefix, bytes int64) mvcc.RecordWrite {
	return mvcc.RecordWrite{Key: cmp.Or(string(prefix), defaultRow), Value: strconv.AppendInt(nil, bytes, 10)}
}

// PrefixOfRow returns the prefix for a key of [Table], or "" for the default.
func PrefixOfRow(key string) route.Prefix { return route.Prefix(strings.TrimPrefix(key, defaultRow)) }

// RecordsFunc reads a table of records; see member.Member.Records.
type RecordsFunc = func(table string) (version int64, rows map[string][]byte, err error)

// ReadStored returns the quotas in [Table]: those of control planes, and those of raft groups by name.
func ReadStored(records RecordsFunc) (planes Quotas, groups map[string]int64, err error) {
	_, rows, err := records(Table)
	if err != nil {
		return nil, nil, err
	}
	planes = Quotas{}
	groups = map[string]int64{}
	for key, row := range rows {
		bytes, err := strconv.ParseInt(string(row), 10, 64)
		if err != nil {
			return nil, nil, fmt.Errorf("the stored quota of %q is malformed; set it again: %w", key, err)
		}
		if name, isGroup := strings.CutPrefix(key, GroupTag); isGroup {
			groups[name] = bytes
		} else {
			planes[PrefixOfRow(key)] = bytes
		}
	}
	return planes, groups, nil
}

// Reload applies the quotas of control planes in [Table]. After an error, the earlier quotas stay.
func (m *Meter) Reload(records RecordsFunc) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	stored, _, err := ReadStored(records)
	if err != nil || maps.Equal(stored, m.storedQuotas) {
		return err
	}
	merged := Quotas{}
	maps.Copy(merged, m.flagQuotas)
	maps.Copy(merged, stored)
	if !m.hasQuotas() {
		m.missedEvents.Store(true) // Without quotas, the size may be that of the whole store.
	}
	m.storedQuotas = stored
	m.quotas.Store(&merged)
	for _, a := range m.set.Load().byRoot {
		if n := merged.of(a.prefix); a.quotaBytes.Swap(n) != n {
			a.overrunBytes.Store(a.bytes())
		}
	}
	return nil
}

// Quotas returns the default quota, and those of the control planes that have keys or a quota of their own.
func (m *Meter) Quotas() (all []*historypb.Quota) {
	used := map[route.Prefix]int64{"": 0}
	quotas := *m.quotas.Load()
	for prefix := range quotas {
		used[prefix] = 0
	}
	for _, u := range m.Usage() {
		used[u.Prefix] = u.Bytes
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, prefix := range slices.Sorted(maps.Keys(used)) {
		origin := OriginDefault
		if _, ok := m.storedQuotas[prefix]; ok {
			origin = OriginCommand
		} else if _, ok := m.flagQuotas[prefix]; ok {
			origin = OriginFlag
		}
		unset, hasFlag := m.flagQuotas[prefix]
		if !hasFlag && prefix != "" {
			unset = quotas[""]
		}
		all = append(all, &historypb.Quota{
			Prefix: string(prefix), QuotaBytes: quotas.of(prefix), UsedBytes: used[prefix], Origin: origin, UnsetQuotaBytes: unset,
		})
	}
	return all
}
