package headroom

import "github.com/prometheus/client_golang/prometheus"

var (
	limitBytesDesc = prometheus.NewDesc("pebbledash_headroom_limit_bytes",
		"Bytes that a disk can write in a second, or 0 if unknown. The source is \"flag\" or \"measured\".", []string{"disk", "source"}, nil)
	limitOperationsDesc = prometheus.NewDesc("pebbledash_headroom_limit_operations",
		"Writes and flushes that a disk can take in a second, or 0 if unknown.", []string{"disk", "source"}, nil)
	writtenBytesDesc = prometheus.NewDesc("pebbledash_headroom_written_bytes_total",
		"Bytes of the raft log and of tables that count towards a disk's limit.", []string{"disk"}, nil)
	operationsDesc = prometheus.NewDesc("pebbledash_headroom_operations_total",
		"Writes and flushes that count towards a disk's limit.", []string{"disk"}, nil)
)

// Collector exports the limits and the use of disks.
type Collector []*Disk

// Describe implements prometheus.Collector.
func (c Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{limitBytesDesc, limitOperationsDesc, writtenBytesDesc, operationsDesc} {
		ch <- desc
	}
}

// Collect implements prometheus.Collector.
func (c Collector) Collect(ch chan<- prometheus.Metric) {
	for _, d := range c {
		d.mu.Lock()
		bytes := d.bytes
		operations := d.operations
		written := d.written
		d.mu.Unlock()
		ch <- prometheus.MustNewConstMetric(limitBytesDesc, prometheus.GaugeValue, bytes.perSecond, d.cfg.Name, bytes.source())
		ch <- prometheus.MustNewConstMetric(limitOperationsDesc, prometheus.GaugeValue, operations.perSecond, d.cfg.Name, operations.source())
		ch <- prometheus.MustNewConstMetric(writtenBytesDesc, prometheus.CounterValue, written.bytes, d.cfg.Name)
		ch <- prometheus.MustNewConstMetric(operationsDesc, prometheus.CounterValue, written.operations, d.cfg.Name)
	}
}
