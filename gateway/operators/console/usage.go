package console

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/route"
)

// plotPeriod is the period covered by the charts of overwritten and deleted data.
const plotPeriod = 24 * time.Hour

// resourceRow is the table row for one stored resource.
type resourceRow struct {
	v1alpha1.StoredResource
	// Percent is this row's value in the sort column, as a percentage of that column's total.
	Percent share
	Prefix  string // common prefix of the resource's keys
	// Plot is a line chart, as an SVG path. It shows how much data was overwritten or deleted. It may be empty.
	Plot string
	// PlotMax is the largest value in the plot.
	PlotMax int64
}

type storePage struct {
	// Counting is set while the keys in the store are still being counted.
	Counting bool
	// Whole names what the page adds up: the store, a control plane, or the user's part of one.
	Whole string
	// IsPart is set if the page may lack resources, because the user has no permission to read them.
	IsPart bool
	// Resource is the name of the resource that the page shows, or "" if the page shows all resources.
	Resource  string
	Columns   []column
	CountedAt int64
	// HasPlots is set if any row has a plot.
	HasPlots bool
	Rows     []resourceRow
	Total    v1alpha1.StoredResourceStatus
	// Namespaces and Managers list the largest namespaces and the busiest field managers across all Rows.
	Namespaces, Managers []v1alpha1.Share
}

// NamespaceURL returns a link to the objects in a namespace. On a single resource's page, the link covers only that
// resource.
func (p storePage) NamespaceURL(namespace string) string {
	if p.Resource == "" {
		return Path + "find?" + url.Values{"namespace": {namespace}}.Encode()
	}
	return Path + "keys?" + url.Values{"prefix": {p.Rows[0].Prefix + namespace + "/"}}.Encode()
}

// column is a sortable column.
type column struct {
	SortKey, Name string
	IsSorted      bool
	isBytes       bool
	number        func(*v1alpha1.StoredResourceStatus) int64
}

// Show formats the column's cell for a resource.
func (c column) Show(s v1alpha1.StoredResourceStatus) string {
	if c.isBytes {
		return bytesize.Binary(c.number(&s))
	}
	return count(c.number(&s))
}

// columns returns all sortable columns, and the column that sortBy selects. The default is the first column.
func columns(sortBy string) (all []column, sorted *column) {
	type status = v1alpha1.StoredResourceStatus
	all = []column{
		{SortKey: "size", Name: "Size", isBytes: true, number: func(s *status) int64 { return s.Bytes }},
		{SortKey: "keys", Name: "Objects", number: func(s *status) int64 { return s.Keys }},
		{SortKey: "history", Name: "Old versions", isBytes: true, number: func(s *status) int64 { return s.HistoryBytes }},
		{SortKey: "writes", Name: "Writes", number: func(s *status) int64 { return s.Writes }},
		{SortKey: "unchanged", Name: "No-op writes", number: func(s *status) int64 { return s.NoOpWrites }},
	}
	i := slices.IndexFunc(all, func(c column) bool { return c.SortKey == sortBy })
	sorted = &all[max(i, 0)]
	sorted.IsSorted = true
	return all, sorted
}

// add adds a resource's numbers to p.Total.
func (p *storePage) add(s *v1alpha1.StoredResourceStatus) {
	p.Total.Bytes += s.Bytes
	p.Total.Keys += s.Keys
	p.Total.HistoryBytes += s.HistoryBytes
	p.Total.Writes += s.Writes
	p.Total.NoOpWrites += s.NoOpWrites
	p.CountedAt = s.CountedAt.UnixMilli()
}

// countWaitTimeout is how long a page waits for the store's keys to be counted.
const countWaitTimeout = 150 * time.Millisecond

// storedResources returns the stored resources that the caller may read, or nil while they are still being counted.
func (c *console) storedResources(r *http.Request) (*v1alpha1.StoredResourceList, error) {
	type result struct {
		list v1alpha1.StoredResourceList
		err  error
	}
	timeout := c.Clock.NewTimer(countWaitTimeout)
	defer timeout.Stop()
	select {
	case c.countSem <- struct{}{}:
	case <-timeout.C():
		return nil, nil
	}
	done := make(chan *result, 1)
	// Count in the background, even after the request has ended. c.countSem allows only one count at a time.
	go func() {
		defer func() { <-c.countSem }()
		var res result
		defer func() {
			// c.list calls into k8s.io/apiserver, which panics when a response times out. Recover here, because
			// net/http catches panics only on the handler's own goroutine.
			if p := recover(); p != nil {
				res.err = fmt.Errorf("cannot count the stored resources: %v", p)
			}
			done <- &res
		}()
		res.err = c.list(r.WithContext(context.WithoutCancel(r.Context())), "storedresources", &res.list)
	}()
	select {
	case res := <-done:
		return &res.list, res.err
	case <-timeout.C():
		return nil, nil
	}
}

// storeUsage builds the page that shows which resources use the most space in the store.
func (c *console) storeUsage(r *http.Request) (title string, data any, err error) {
	q := r.URL.Query()
	p := storePage{Resource: q.Get("of"), Whole: "the store"}
	if c.isShared {
		p.Whole = string(c.prefix)
	}
	if !mayReadPrefix(r, c.wholePrefix()) {
		p.Whole = "your part of " + p.Whole
		p.IsPart = true
	}
	title = "What fills " + p.Whole
	if p.Resource != "" {
		title = "Who writes " + p.Resource
	}
	list, err := c.storedResources(r)
	shares := c.Shares
	if list != nil && c.isShared {
		list, shares = c.PlaneResources(callerOf(r), c.prefix)
	}
	if err != nil || list == nil {
		p.Counting = true
		return title, p, err
	}
	columns, sortColumn := columns(q.Get("by"))
	p.Columns = columns
	slices.SortFunc(list.Items, func(a, b v1alpha1.StoredResource) int {
		return cmp.Or(cmp.Compare(sortColumn.number(&b.Status), sortColumn.number(&a.Status)), strings.Compare(a.Name, b.Name))
	})
	now := c.Clock.Now()
	replaced := map[string][]int64{}
	err = c.Source.EachReplacedSize(r.Context(), func(begin time.Time, resource string, bytes int64) {
		const steps = int(plotPeriod / history.UsageResolution)
		i := steps - 1 - int(now.Sub(begin)/history.UsageResolution)
		if i < 0 || i >= steps || c.isShared { // The history's figures add up all control planes.
			return
		}
		if replaced[resource] == nil {
			replaced[resource] = make([]int64, steps)
		}
		replaced[resource][i] += bytes
	})
	if err != nil {
		return "", nil, err
	}
	for i := range list.Items {
		p.add(&list.Items[i].Status)
	}
	for _, i := range list.Items {
		if p.Resource != "" && p.Resource != i.Name {
			continue
		}
		f := resourceRow{StoredResource: i, Prefix: c.keysOf(i.Name), Percent: percent(sortColumn.number(&i.Status), sortColumn.number(&p.Total))}
		if all := replaced[strings.Trim(strings.TrimPrefix(f.Prefix, c.prefix.Root()), "/")]; all != nil && f.Prefix != "" {
			f.Plot, f.PlotMax = plot(all)
			p.HasPlots = true
		}
		p.Rows = append(p.Rows, f)
	}
	if p.Resource != "" && len(p.Rows) == 0 {
		return "", nil, errNoResource
	}
	// The rankings do not check permissions, so pass only the resources in p.Rows. The user may read all of those.
	var names []string
	for i := range p.Rows {
		names = append(names, p.Rows[i].Name)
	}
	p.Namespaces, p.Managers = shares(names)
	return title, p, nil
}

// plot returns the SVG path of a line chart, and the largest value. The chart is 32 units high, and its points are one
// unit apart.
func plot(values []int64) (path string, maxValue int64) {
	maxValue = slices.Max(values)
	var b strings.Builder
	for i, n := range values {
		fmt.Fprintf(&b, "%s%d %d", map[bool]string{true: "M", false: "L"}[i == 0], i, 30-28*n/max(maxValue, 1))
	}
	return b.String(), maxValue
}

// keysOf returns the prefix of the keys of a stored resource.
func (c *console) keysOf(name string) string {
	path, err := objects.PathOfStored(name)
	if err != nil || name == route.OtherName {
		return "" // The resource has no known prefix, so select all keys.
	}
	return c.prefix.Join(path) + "/"
}
