// Implements ../scenarios.py with amqp091-go. Usage: contract SCENARIO URL PREFIX [COUNT]
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	timeout       = 30 * time.Second
	volumeTimeout = 90 * time.Second
)

// Result is a scenario's output.
type Result = map[string]interface{}

// Client holds a scenario's connection and the names of its queues and exchanges.
type Client struct {
	*amqp.Connection
	url    string
	prefix string
	count  int
}

func (client *Client) name(what string) string {
	return client.prefix + "." + what
}

func (client *Client) channel() *amqp.Channel {
	channel, err := client.Channel()
	check(err)
	return channel
}

// check exits the program on an error.
func check(err error) {
	if err != nil {
		fail(err.Error())
	}
}

func fail(reason string) {
	fmt.Fprintln(os.Stderr, reason)
	os.Exit(1)
}

func declare(channel *amqp.Channel, queue string, arguments amqp.Table) {
	_, err := channel.QueueDeclare(queue, false, false, false, false, arguments)
	check(err)
}

func publish(channel *amqp.Channel, exchange string, key string, message amqp.Publishing) {
	check(channel.PublishWithContext(context.Background(), exchange, key, false, false, message))
}

func text(body string) amqp.Publishing {
	return amqp.Publishing{Body: []byte(body)}
}

func consume(channel *amqp.Channel, queue string, autoAck bool) <-chan amqp.Delivery {
	deliveries, err := channel.Consume(queue, "", autoAck, false, false, false, nil)
	check(err)
	return deliveries
}

// next returns a delivery. It fails if the channel is closed, where a plain receive would return
// empty deliveries forever.
func next(deliveries <-chan amqp.Delivery) amqp.Delivery {
	message, ok := <-deliveries
	if !ok {
		fail("the deliveries ended")
	}
	return message
}

func ready(channel *amqp.Channel, queue string) int {
	found, err := channel.QueueInspect(queue)
	check(err)
	return found.Messages
}

func remove(channel *amqp.Channel, queues ...string) {
	for _, queue := range queues {
		_, err := channel.QueueDelete(queue, false, false, false)
		check(err)
	}
}

// scenarios lists the scenarios that start with an open connection. perform handles the other two.
var scenarios = map[string]func(*Client) Result{
	"topology":      topology,
	"confirms":      confirms,
	"mandatory":     mandatory,
	"prefetch":      prefetch,
	"requeue":       requeue,
	"dead_letters":  deadLetters,
	"values":        values,
	"bodies":        bodies,
	"cancelled":     cancelled,
	"channel_error": channelError,
	"direct_reply":  directReply,
	"transactions":  transactions,
	"volume":        volume,
}

func perform(scenario string, url string, prefix string, count int) Result {
	switch scenario {
	case "refused":
		return refused(url)
	case "reconnect":
		return reconnect(url, prefix)
	}
	act, ok := scenarios[scenario]
	if !ok {
		fail("there is no scenario " + scenario)
	}
	connection, err := amqp.Dial(url)
	check(err)
	defer connection.Close()
	return act(&Client{connection, url, prefix, count})
}

func main() {
	if len(os.Args) < 4 {
		fail("usage: contract SCENARIO URL PREFIX [COUNT]")
	}
	scenario, url, prefix, count := os.Args[1], os.Args[2], os.Args[3], 0
	if len(os.Args) > 4 {
		var err error
		count, err = strconv.Atoi(os.Args[4])
		check(err)
	}
	limit := timeout
	if scenario == "volume" {
		limit = volumeTimeout
	}
	time.AfterFunc(limit, func() { fail(scenario + " did not end in time") })
	check(json.NewEncoder(os.Stdout).Encode(perform(scenario, url, prefix, count)))
}
