// Package processors keeps a busy machine from distorting a test or a benchmark unnoticed. [RaisePriority] lets a
// measuring client run ahead of the load, and [Times] shows whether the processors were the limit. It needs Linux.
package processors
