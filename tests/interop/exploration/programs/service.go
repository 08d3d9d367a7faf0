// Charges each order once. The variable BUG selects a mistake.
package main

import (
	"log"
	"os"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

var (
	bug  = os.Getenv("BUG")
	seen = map[string]bool{}
)

func charge(order string) {
	time.Sleep(200 * time.Millisecond) // the call to the payment provider
	ledger, _ := os.ReadFile("ledger")
	isKnown := strings.Contains("\n"+string(ledger), "\n"+order+"\n")
	if bug == "memory" {
		isKnown = seen[order]
	}
	if isKnown {
		return
	}
	seen[order] = true
	if err := os.WriteFile("ledger", append(ledger, order+"\n"...), 0o600); err != nil {
		log.Fatal(err)
	}
}

func serve() error {
	connection, err := amqp.Dial(os.Getenv("AMQP_URL"))
	if err != nil {
		return err
	}
	defer connection.Close()
	channel, err := connection.Channel()
	if err != nil {
		return err
	}
	if _, err = channel.QueueDeclare("orders", true, false, false, false, nil); err != nil {
		return err
	}
	orders, err := channel.Consume("orders", "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	for order := range orders {
		if bug == "early-ack" {
			order.Ack(false)
		}
		charge(string(order.Body))
		if bug != "early-ack" {
			order.Ack(false)
		}
	}
	return amqp.ErrClosed
}

func main() {
	for {
		log.Print(serve())
		if bug == "no-reconnect" {
			time.Sleep(time.Hour) // the rest of the service keeps running
		}
		time.Sleep(100 * time.Millisecond)
	}
}
