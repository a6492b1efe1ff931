package manifests

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/config"
	_ "github.com/prometheus/prometheus/discovery/kubernetes" // registers kubernetes_sd_configs
	promlabels "github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/relabel"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"
)

// metaLabels are the labels of Prometheus' service discovery that relabelling may use.
var metaLabels = []string{
	"__meta_kubernetes_pod_label_app_kubernetes_io_name", "__meta_kubernetes_pod_container_port_name", "__meta_kubernetes_pod_name",
	"__meta_kubernetes_pod_container_port_number",
}

func checkScrape(_ *testing.T, content string) error {
	c, err := config.Load(content, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	if len(c.ScrapeConfigs) != 3 || !slices.Equal(c.RuleFiles, []string{"rules.yaml"}) {
		return errors.New("want three scrape configs and the rule file rules.yaml")
	}
	for _, label := range regexp.MustCompile(`__meta_\w+`).FindAllString(content, -1) {
		if !slices.Contains(metaLabels, label) {
			return fmt.Errorf("there is no label %s", label)
		}
	}
	return nil
}

// TestScrapeJobs checks the job that each pod gets, in the plain manifests and in the chart. A follower that counted as
// a member would hide a lost quorum.
func TestScrapeJobs(t *testing.T) {
	c, err := config.Load(read(t, root+"/monitoring/prometheus.yaml"), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	plain, err := decode(read(t, root+"/backup/deployment.yaml") + "---\n" + read(t, root+"/statefulset/pebbledash.yaml"))
	require.NoError(t, err)
	for _, all := range []*objects{render(t, "pebbledash", "backup: {repository: 's3://b', follow: {enabled: true}}"), plain} {
		var targets []string
		for _, pod := range all.pods {
			for name, number := range portNames(pod.spec.Containers[0]) {
				target := promlabels.NewBuilder(promlabels.FromStrings(
					"__meta_kubernetes_pod_label_app_kubernetes_io_name", pod.labels["app.kubernetes.io/name"],
					"__meta_kubernetes_pod_container_port_name", name,
					"__meta_kubernetes_pod_container_port_number", fmt.Sprint(number),
				))
				if relabel.ProcessBuilder(target, c.ScrapeConfigs[1].RelabelConfigs...) {
					targets = append(targets, fmt.Sprint(target.Get("job"), ":", number))
				}
			}
		}
		require.ElementsMatch(t, []string{"pebbledash:2381", "pebbledash-backup:2384"}, targets)
	}
}

func checkRules(t *testing.T, content string) error {
	t.Helper()
	groups, errs := rulefmt.Parse([]byte(content), false, model.LegacyValidation, promQLParser, slog.New(slog.DiscardHandler))
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	known := knownMetrics(t)
	alerts := map[string]bool{}
	for _, group := range groups.Groups {
		for _, rule := range group.Rules {
			said, err := checkQuery(known, rule.Expr)
			if err != nil {
				return fmt.Errorf("%s%s: %w", rule.Record, rule.Alert, err)
			}
			if rule.Record != "" {
				known[rule.Record] = said
				continue
			}
			if alerts[rule.Alert] || !strings.HasPrefix(rule.Alert, "Pebbledash") {
				return fmt.Errorf("%s is defined twice, or does not begin with Pebbledash", rule.Alert)
			}
			alerts[rule.Alert] = true
			if s := rule.Labels["severity"]; s != "warning" && s != "critical" {
				return fmt.Errorf("%s has severity %q", rule.Alert, s)
			}
			text := strings.Join(slices.Collect(maps.Values(rule.Annotations)), "\n")
			for _, label := range regexp.MustCompile(`\$labels\.(\w+)`).FindAllStringSubmatch(text, -1) {
				if !said[label[1]] {
					return fmt.Errorf("%s: its text names label %s, which it does not have", rule.Alert, label[1])
				}
			}
		}
	}
	return nil
}

// dashboard has the fields of Grafana's format that our dashboard uses.
type dashboard struct {
	Title         string         `json:"title"`
	UID           string         `json:"uid"`
	SchemaVersion int            `json:"schemaVersion"`
	Version       int            `json:"version"`
	Editable      bool           `json:"editable"`
	Tags          []string       `json:"tags"`
	Timezone      string         `json:"timezone"`
	Refresh       string         `json:"refresh"`
	Time          map[string]any `json:"time"`
	Annotations   struct {
		List []any `json:"list"`
	} `json:"annotations"`
	Templating struct {
		List []dashboardVariable `json:"list"`
	} `json:"templating"`
	Panels []panel `json:"panels"`
}

type dashboardVariable struct {
	Name       string          `json:"name"`
	Type       string          `json:"type"`
	Datasource *datasource     `json:"datasource"`
	Query      json.RawMessage `json:"query"`
	Refresh    int             `json:"refresh"`
	IncludeAll bool            `json:"includeAll"`
	Multi      bool            `json:"multi"`
}

type datasource struct {
	Type string `json:"type"`
	UID  string `json:"uid"`
}

type panel struct {
	ID          int         `json:"id"`
	Type        string      `json:"type"`
	Title       string      `json:"title"`
	Collapsed   bool        `json:"collapsed"`
	Panels      []panel     `json:"panels"`
	Datasource  *datasource `json:"datasource"`
	FieldConfig struct {
		Defaults struct {
			Unit string `json:"unit"`
		} `json:"defaults"`
		Overrides []any `json:"overrides"`
	} `json:"fieldConfig"`
	GridPos *struct {
		H, W, X, Y int
	} `json:"gridPos"`
	Targets []struct {
		RefID        string `json:"refId"`
		Expr         string `json:"expr"`
		LegendFormat string `json:"legendFormat"`
	} `json:"targets"`
}

// rows are the expected rows of the dashboard.
var rows = []string{"Overview", "Groups", "Revisions", "Watch cache", "Limiter", "Pebble", "gRPC"}

var (
	variableUse = regexp.MustCompile(`\$(\w+)`)
	legendLabel = regexp.MustCompile(`\{\{(\w+)\}\}`)
	labelValues = regexp.MustCompile(`label_values\((.+), (\w+)\)`)
)

func checkDashboard(t *testing.T, content string) error {
	t.Helper()
	var d dashboard
	decoder := json.NewDecoder(bytes.NewReader([]byte(content)))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&d); err != nil {
		return err
	}
	known := knownMetrics(t)
	// Values for Grafana's variables. Any value will do for the parser.
	values := map[string]string{"__rate_interval": "5m"}
	for _, v := range d.Templating.List {
		values[v.Name] = "x"
	}
	var missing []string
	query := func(q string) (labels, error) {
		filled := variableUse.ReplaceAllStringFunc(q, func(use string) string {
			if values[use[1:]] == "" {
				missing = append(missing, use)
			}
			return values[use[1:]]
		})
		if len(missing) > 0 {
			return nil, fmt.Errorf("there is no variable %v", missing)
		}
		return checkQuery(known, filled)
	}
	for _, v := range d.Templating.List {
		if v.Type != "query" {
			continue
		}
		var asked struct{ Query, RefID string }
		if err := json.Unmarshal(v.Query, &asked); err != nil {
			return err
		}
		parts := labelValues.FindStringSubmatch(asked.Query)
		if parts == nil {
			return fmt.Errorf("%q is not a label_values query", asked.Query)
		}
		said, err := query(parts[1])
		if err != nil || !said[parts[2]] {
			return fmt.Errorf("variable %s: label %s: %w", v.Name, parts[2], err)
		}
	}
	var titles []string
	ids := map[int]bool{}
	for _, p := range d.Panels {
		if ids[p.ID] || p.GridPos == nil {
			return fmt.Errorf("panel %q has no gridPos, or a duplicate id", p.Title)
		}
		ids[p.ID] = true
		if p.Type == "row" {
			titles = append(titles, p.Title)
			continue
		}
		if len(p.Targets) == 0 || p.Datasource == nil {
			return fmt.Errorf("panel %q shows nothing", p.Title)
		}
		for _, target := range p.Targets {
			said, err := query(target.Expr)
			if err != nil {
				return fmt.Errorf("panel %q: %w", p.Title, err)
			}
			for _, label := range legendLabel.FindAllStringSubmatch(target.LegendFormat, -1) {
				if !said[label[1]] {
					return fmt.Errorf("panel %q: the legend names label %s, which the query does not return", p.Title, label[1])
				}
			}
		}
	}
	if !slices.Equal(titles, rows) {
		return fmt.Errorf("the rows are %q", titles)
	}
	return nil
}
