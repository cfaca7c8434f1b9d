@site
Feature: What a WordPress expects of its host
  P7: a visitor gets the same content whichever replica responds. No promise demands the other scenarios: they are
  reported on their own.

  Rule: Files that are not meant for visitors are not served

    @acceptance
    Scenario: Dumps and logs are not served
      Given dumps and logs in the site's content, beside a style sheet
      Then every replica serves the style sheet, and refuses the others

  Rule: Replicas are one host for plugins

    @acceptance @P7
    Scenario: A PHP session goes on at every replica
      Given a page that counts a visitor's requests in a PHP session
      Then the count goes on from replica to replica
      And requests that reach all replicas at once lose no count

    @acceptance
    Scenario: A scheduled post is published without visitors
      When a post is scheduled for now
      Then it is published although no page is requested

    @acceptance
    Scenario: The site sends e-mail
      Given a site with a mail server
      Then the server accepts an e-mail of the site to its administrator
